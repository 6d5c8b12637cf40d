//! Writing the certificates of new nodes, and the CAs that sign them.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use epoch_consensus::Addresses;
use epoch_core::{ClusterId, NodeId};
use epoch_store::{RealFs, write_durably};

use super::issue::{CertificateAuthority, IssuedCertificate};
use super::{FOLDER, PeerName, PeerTrust, client, peer};

// These files are written beside the nodes' folders.
const PEER_CA_FILE: &str = peer::FILES[2];
const PEER_CA_KEY_FILE: &str = "peer-ca-key.pem";
const CLIENT_CA_FILE: &str = client::FILES[2];
const CLIENT_CA_KEY_FILE: &str = "client-ca-key.pem";

/// An existing CA that signs the nodes' certificates.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct PeerCa {
    /// Sign the nodes' certificates with this CA, instead of a new one: its certificate (PEM).
    #[arg(long, value_name = "FILE", requires = "peer_ca_key")]
    peer_ca_cert: Option<PathBuf>,
    /// That CA's private key (PEM).
    #[arg(long, value_name = "FILE", requires = "peer_ca_cert")]
    peer_ca_key: Option<PathBuf>,
}

impl PeerCa {
    /// Whether the operator has named a CA.
    pub fn is_given(&self) -> bool {
        self.peer_ca_cert.is_some()
    }

    /// The file in `out` that gets the key of a new CA; `None` if a CA is given.
    pub fn new_key_file(&self, out: &Path) -> Option<PathBuf> {
        (!self.is_given()).then(|| out.join(PEER_CA_KEY_FILE))
    }
}

/// Issues the certificates by which nodes authenticate each other.
#[derive(Debug)]
pub struct PeerCertificates {
    cluster_id: ClusterId,
    ca: CertificateAuthority,
}

impl PeerCertificates {
    /// Reads and checks the given CA, or else creates one in `out`.
    pub fn begin(out: &Path, cluster_id: ClusterId, given: &PeerCa) -> Result<Self> {
        if let (Some(certificate), Some(key)) = (&given.peer_ca_cert, &given.peer_ca_key) {
            let ca = CertificateAuthority::read(certificate, key)?;
            let name = PeerName {
                cluster_id,
                node: 1,
            };
            let trial = ca.peer(name)?.certificate;
            peer::check(name, &trial, &ca.certificate).with_context(|| {
                let certificate = certificate.display();
                let key = key.display();
                format!("{certificate} and {key} do not belong together, or are not a CA's")
            })?;
            return Ok(Self { cluster_id, ca });
        }
        let key = out.join(PEER_CA_KEY_FILE);
        ensure!(
            !key.exists(),
            "{} is another cluster's: choose another folder, or give --peer-ca-cert and \
             --peer-ca-key to sign with it",
            key.display()
        );
        let ca = CertificateAuthority::generate(&format!("epochd peers of {cluster_id}"))?;
        write_private(&key, &ca.key())?;
        write_private(&out.join(PEER_CA_FILE), &ca.certificate)?;
        Ok(Self { cluster_id, ca })
    }

    /// Issues one node's certificate into its data folder.
    pub fn write(&self, node: NodeId, data_dir: &Path) -> Result<()> {
        let cluster_id = self.cluster_id;
        let issued = self.ca.peer(PeerName { cluster_id, node })?;
        install(data_dir, peer::FILES, &issued, &self.ca)
    }

    /// As [`write`](Self::write), but writes nothing unless the node and a cluster with `trust` would
    /// accept each other. Returns how many of the cluster's CAs the node does not trust.
    pub fn write_if_trusted(
        &self,
        node: NodeId,
        data_dir: &Path,
        trust: &PeerTrust,
    ) -> Result<usize> {
        let cluster_id = self.cluster_id;
        let name = PeerName { cluster_id, node };
        let mut issued = self.ca.peer(name)?;
        let accepted = trust.admit(name, &issued.certificate, &self.ca.certificate)?;
        issued.certificate = accepted.pem;
        install(data_dir, peer::FILES, &issued, &self.ca)?;
        Ok(accepted.missing_cas)
    }
}

/// Issues the certificates of the client listeners, to try out TLS.
#[derive(Debug)]
pub struct DevCertificates(CertificateAuthority);

impl DevCertificates {
    /// Creates the CA and an operator's certificate in `out`.
    pub fn begin(out: &Path) -> Result<Self> {
        let ca = CertificateAuthority::generate("epochd clients, for development")?;
        write_private(&out.join(CLIENT_CA_KEY_FILE), &ca.key())?;
        write_private(&out.join(CLIENT_CA_FILE), &ca.certificate)?;
        let operator = ca.client("epochd-user:operator")?;
        write_private(&out.join("operator-key.pem"), &operator.key)?;
        write_private(&out.join("operator.pem"), &operator.certificate)?;
        Ok(Self(ca))
    }

    /// Reads the CA that [`begin`](Self::begin) created in `out`.
    pub fn read(out: &Path) -> Result<Self> {
        CertificateAuthority::read(&out.join(CLIENT_CA_FILE), &out.join(CLIENT_CA_KEY_FILE))
            .map(Self)
    }

    /// Issues one node's certificate into its data folder.
    pub fn write(&self, addresses: &Addresses, data_dir: &Path) -> Result<()> {
        let [client, admin] = [&addresses.client, &addresses.admin].map(|address| {
            address
                .rsplit_once(':')
                .map_or(&**address, |(host, _)| host)
        });
        let hosts = [client, admin, "localhost", "127.0.0.1", "::1"];
        install(data_dir, client::FILES, &self.0.server(&hosts)?, &self.0)
    }
}

fn install(
    data_dir: &Path,
    files: [&str; 3],
    issued: &IssuedCertificate,
    ca: &CertificateAuthority,
) -> Result<()> {
    let [cert_file, key_file, ca_file] = files.map(|file| data_dir.join(FOLDER).join(file));
    write_private(&key_file, &issued.key)?;
    write_private(&cert_file, &issued.certificate)?;
    write_private(&ca_file, &ca.certificate)
}

/// Durably writes a file that only its owner can read, and creates its folder if needed.
pub fn write_private(path: &Path, text: &str) -> Result<()> {
    let folder = path.parent().map_or(Ok(()), std::fs::create_dir_all);
    folder
        .and_then(|()| write_durably(&RealFs, path, text.as_bytes()))
        .with_context(|| format!("{} cannot be written", path.display()))
}
