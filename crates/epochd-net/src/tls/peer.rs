//! TLS between nodes: always mutual.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context as _;
use epoch_proto::raft::TlsValidity;
use epochd_enrolment::messages::PeerDescription;
use epochd_enrolment::{Certificate, TlsKey};
use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier as _;
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio_util::sync::CancellationToken;

use super::files::PEER_FILES;
use super::listener::ListenerTls;
use super::reload::{Config, Reload, Reloading};
use super::trust::{PeerTrust, chains_to, to_pem};
use super::verify::{CallerVerifier, PeerVerifier, describe, would_be_accepted};
use super::{
    ALPN_H2, FOLDER, KeyedChain, PeerName, TlsError, TlsFiles, distrust, files, provider, renewal,
    server_config, validity, write_private,
};
use crate::connections::ConnectionHandle;

/// Both ends of the connections between nodes.
#[derive(Debug, Clone)]
pub struct PeerTls(Arc<Reloading<PeerConfigs>>);

#[derive(Debug)]
struct PeerConfigs {
    name: PeerName,
    key_file: PathBuf,
    chain: Vec<CertificateDer<'static>>,
    callers: Arc<CallerVerifier>,
    dialled: Arc<PeerVerifier>,
    ca_validity: Option<TlsValidity>,
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    cas: Vec<CertificateDer<'static>>,
    trust: PeerTrust,
}

impl Config for PeerConfigs {
    fn ca_validity(&self) -> Option<TlsValidity> {
        self.ca_validity.clone()
    }
}

impl PeerConfigs {
    fn chain_pem(&self) -> String {
        self.chain.iter().map(to_pem).collect()
    }
}

impl PeerTls {
    /// Reads the certificates of the node `name` from its data folder. Fails if the other nodes
    /// would refuse them.
    pub fn open(data_dir: &Path, name: PeerName) -> Result<Self, TlsError> {
        let [cert, key, ca] = PEER_FILES.map(|file| data_dir.join(FOLDER).join(file));
        let files = TlsFiles {
            cert,
            key,
            ca: Some(ca.clone()),
        };
        if let Some(missing) = files.paths().find(|file| !file.exists()) {
            return Err(TlsError::Missing(missing.clone()));
        }
        Reloading::open("peer", files, move |files, pair| {
            configs(name, files, pair, &ca)
        })
        .map(Self)
    }

    pub(super) fn client_config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.0.current().client)
    }

    /// Cancels `closing` once this node would no longer accept `chain` from the peer that it has
    /// dialled as `server`.
    pub(super) fn hang_up_on_distrust(
        &self,
        server: ServerName<'static>,
        chain: &[CertificateDer<'static>],
        closing: &CancellationToken,
    ) {
        distrust::watch(
            &self.0,
            chain,
            closing,
            UnixTime::now,
            move |tls, own, others, time| {
                let verified = tls
                    .dialled
                    .verify_server_cert(own, others, &server, &[], time);
                verified.map(drop)
            },
        );
    }

    /// Describes the certificates in use, and offers `next` as the key of the next certificate.
    pub fn describe(&self, next: &TlsKey) -> PeerDescription {
        let current = self.0.current();
        let chain = current.chain_pem();
        let endorse = || {
            let key = files::read_key(&current.key_file)?;
            anyhow::Ok(key.endorse(&Certificate::parse(&chain)?, next)?)
        };
        PeerDescription {
            next_key: endorse().ok(),
            cas: current.cas.iter().map(to_pem).collect(),
            chain,
        }
    }

    /// Stores a certificate for the key `next`, and uses it for new connections.
    pub fn renew(&self, chain: &str, next: &TlsKey) -> anyhow::Result<()> {
        self.0.change(|files| {
            check(self.0.current().name, chain, &self.cas().concat())
                .context("its new peer certificate is not valid")?;
            renewal::renew(files, chain, next)
        })
    }

    /// Stores the CAs that this node trusts, and closes the connections of all other CAs.
    pub fn trust_only(&self, cas: &str) -> anyhow::Result<()> {
        self.0.change(|files| {
            let current = self.0.current();
            check(current.name, &current.chain_pem(), cas)
                .context("its own peer certificate is not valid under those CAs")?;
            write_private(files.ca.as_ref().context("it has no file of CAs")?, cas)
        })
    }

    /// Returns the CAs that this node trusts now, each as PEM.
    pub fn cas(&self) -> Vec<String> {
        self.0.current().cas.iter().map(to_pem).collect()
    }

    /// Returns the CAs that this node trusts now, as the fingerprints that a join token carries.
    pub fn trust(&self) -> PeerTrust {
        self.0.current().trust.clone()
    }

    /// Returns the certificates for [`reload_on_change`](super::reload_on_change) to watch.
    pub fn reloadable(&self) -> Arc<dyn Reload> {
        self.0.clone()
    }
}

impl ListenerTls for PeerTls {
    type Identity = PeerName;

    fn server_config(&self) -> Option<Arc<ServerConfig>> {
        Some(Arc::clone(&self.0.current().server))
    }

    fn identify(
        certificate: Option<&CertificateDer<'_>>,
        connection: &Arc<ConnectionHandle>,
    ) -> Option<PeerName> {
        // The handshake has required and verified the certificate.
        let name = PeerName::of(certificate?).ok()?;
        connection.prove(None);
        Some(name)
    }

    fn close_on_distrust(&self, chain: &[CertificateDer<'static>], closing: &CancellationToken) {
        distrust::watch(
            &self.0,
            chain,
            closing,
            UnixTime::now,
            |tls, own, others, time| tls.callers.verify_client_cert(own, others, time).map(drop),
        );
    }
}

fn configs(
    name: PeerName,
    files: &TlsFiles,
    (chain, key): KeyedChain,
    ca: &Path,
) -> Result<PeerConfigs, TlsError> {
    // Each file is read once, so that the TLS client and the TLS server both use exactly what is
    // checked here.
    let cas = files::certificates(ca)?;
    let roots = files::roots_of(ca, cas.clone())?;
    let peers = Arc::new(PeerVerifier::new(name.cluster_id, roots.clone()));
    would_be_accepted(name, &chain, &peers).map_err(|error| TlsError::Refused {
        path: files.cert.clone(),
        ca: ca.into(),
        why: describe(&error),
    })?;
    let mut client = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(TlsError::Protocol)?
        .dangerous()
        .with_custom_certificate_verifier(peers.clone())
        .with_client_auth_cert(chain.clone(), key.clone_key())
        .map_err(|source| files.mismatch(source))?;
    client.alpn_protocols = vec![ALPN_H2.to_vec()];
    client.enable_sni = false;
    let callers = Arc::new(CallerVerifier::new(ca, roots, Some(name.cluster_id))?);
    let own_cas = cas.iter().filter(|ca| chains_to(name, &chain, ca));
    let ca_validity = own_cas.filter_map(|ca| validity::of("peer_ca", ca));
    let server = server_config(files, (chain.clone(), key), callers.clone(), &[ALPN_H2])?;
    Ok(PeerConfigs {
        name,
        key_file: files.key.clone(),
        ca_validity: ca_validity.max_by_key(|dates| dates.not_after_s),
        trust: PeerTrust::of(name, &chain, &cas),
        chain,
        callers,
        dialled: peers,
        cas,
        server: Arc::new(server),
        client: Arc::new(client),
    })
}

/// Checks that a node that trusts `ca` would accept `certificate` as that of `name`. `ca` and
/// `certificate` are PEM.
pub(super) fn check(name: PeerName, certificate: &str, ca: &str) -> anyhow::Result<()> {
    let chain = CertificateDer::pem_slice_iter(certificate.as_bytes());
    let chain = chain.collect::<Result<Vec<_>, _>>()?;
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(ca.as_bytes()) {
        roots.add(certificate?)?;
    }
    let others = PeerVerifier::new(name.cluster_id, roots);
    Ok(would_be_accepted(name, &chain, &others)?)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use epoch_core::ClusterId;
    use uuid::Uuid;

    use super::*;
    use crate::tls::{PeerCa, PeerCertificates};

    const NAME: PeerName = PeerName {
        cluster_id: ClusterId(Uuid::from_u128(1)),
        node: 2,
    };

    /// Creates a new CA, and a folder that holds the CA's files and a certificate for [`NAME`].
    fn provisioned() -> (PeerCertificates, tempfile::TempDir) {
        let folder = tempfile::tempdir().unwrap();
        let ca =
            PeerCertificates::begin(folder.path(), NAME.cluster_id, &PeerCa::default()).unwrap();
        ca.write(NAME.node, folder.path()).unwrap();
        (ca, folder)
    }

    #[test]
    fn changed_files_are_loaded_unless_they_are_unusable() {
        let (ca, folder) = provisioned();
        let tls = PeerTls::open(folder.path(), NAME).unwrap();
        let reloads = |force| {
            let before = tls.client_config();
            tls.reloadable().reload(force);
            !Arc::ptr_eq(&before, &tls.client_config())
        };
        assert!(!reloads(false) && reloads(true), "nothing has changed");
        std::fs::write(folder.path().join("tls/peer-key.pem"), "broken").unwrap();
        assert!(!reloads(false));
        for node in [NAME.node, NAME.node + 1, NAME.node] {
            ca.write(node, folder.path()).unwrap();
            assert_eq!(reloads(false), node == NAME.node);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_ends_with_its_certificate_but_not_with_a_clock_set_back() {
        const CENTURY_S: u64 = 100 * 365 * 86_400;
        let (_ca, folder) = provisioned();
        let tls = PeerTls::open(folder.path(), NAME).unwrap();
        let chain = files::certificates(&folder.path().join("tls/peer.pem")).unwrap();
        let now_s = UnixTime::now().as_secs();
        // In the last case the chain is not valid yet. That error can hide an unknown CA.
        for (opened_s, clock_s, ends) in [
            (now_s, 1, false),
            (now_s, now_s + CENTURY_S, true),
            (1, 1, true),
        ] {
            let next_s = std::sync::atomic::AtomicU64::new(opened_s);
            let clock = move || {
                let time_s = next_s.swap(clock_s, std::sync::atomic::Ordering::Relaxed);
                UnixTime::since_unix_epoch(Duration::from_secs(time_s))
            };
            let closing = CancellationToken::new();
            distrust::watch(&tls.0, &chain, &closing, clock, |tls, own, others, time| {
                tls.callers.verify_client_cert(own, others, time).map(drop)
            });
            let closed = tokio::time::timeout(Duration::from_secs(600), closing.cancelled());
            assert_eq!(closed.await.is_ok(), ends, "at {clock_s}");
        }
    }

    #[test]
    fn a_certificate_of_another_node_cluster_or_ca_is_refused() {
        let [(_, folder), (_, other)] = [(); 2].map(|()| provisioned());
        let assert_refused = |name, cause| match PeerTls::open(folder.path(), name) {
            Err(TlsError::Refused { why, .. }) => assert!(why.contains(cause), "{why}"),
            opened => panic!("{opened:?}"),
        };
        assert_refused(PeerName { node: 3, ..NAME }, "not of node 3");
        let cluster_id = ClusterId(Uuid::from_u128(9));
        assert_refused(PeerName { cluster_id, ..NAME }, "another cluster");
        let ca = "tls/peer-ca.pem";
        std::fs::copy(other.path().join(ca), folder.path().join(ca)).unwrap();
        // The two CAs have the same name, and different keys.
        assert_refused(NAME, "BadSignature");
    }
}
