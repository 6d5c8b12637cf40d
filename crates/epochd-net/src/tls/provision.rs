//! Writing the certificates of new nodes, and the CAs that sign them.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use epoch_core::{ClusterId, NodeId};
use epochd_consensus::Addresses;
use epochd_enrolment::{Authority, HostName, TlsKey};

use super::files::{self, CLIENT_FILES, PEER_FILES, install, write_private};
use super::{PeerName, PeerTrust, peer};

// These files are written beside the nodes' folders.
const PEER_CA_FILE: &str = PEER_FILES[2];
const PEER_CA_KEY_FILE: &str = "peer-ca-key.pem";
const CLIENT_CA_FILE: &str = CLIENT_FILES[2];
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

    /// Returns the file in `out` that gets the key of a new CA; `None` if a CA is given.
    pub fn new_key_file(&self, out: &Path) -> Option<PathBuf> {
        (!self.is_given()).then(|| out.join(PEER_CA_KEY_FILE))
    }
}

/// Issues the certificates by which nodes authenticate each other.
#[derive(Debug)]
pub struct PeerCertificates {
    cluster_id: ClusterId,
    ca: Authority,
}

impl PeerCertificates {
    /// Reads and checks the given CA, or else creates one in `out`.
    pub fn begin(out: &Path, cluster_id: ClusterId, given: &PeerCa) -> Result<Self> {
        if let (Some(certificate), Some(key)) = (&given.peer_ca_cert, &given.peer_ca_key) {
            let ca = read_authority(certificate, key)?;
            let name = PeerName {
                cluster_id,
                node: 1,
            };
            let trial = ca.peer(cluster_id, name.node, &TlsKey::generate()?.public())?;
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
        let name = format!("epochd peers of {cluster_id}");
        let ca = create_authority(&name, &out.join(PEER_CA_FILE), &key)?;
        Ok(Self { cluster_id, ca })
    }

    /// Issues one node's certificate into its data folder.
    pub fn write(&self, node: NodeId, data_dir: &Path) -> Result<()> {
        let key = TlsKey::generate()?;
        let certificate = self.ca.peer(self.cluster_id, node, &key.public())?;
        install(
            data_dir,
            PEER_FILES,
            [&certificate, &key.private(), &self.ca.certificate],
        )
    }

    /// Like [`write`](Self::write), but first checks that the node and the cluster would accept
    /// each other's certificates. `trust` describes the cluster's CAs. Returns how many of the
    /// cluster's CAs the node does not trust.
    pub fn write_if_trusted(
        &self,
        node: NodeId,
        data_dir: &Path,
        trust: &PeerTrust,
    ) -> Result<usize> {
        let cluster_id = self.cluster_id;
        let name = PeerName { cluster_id, node };
        let key = TlsKey::generate()?;
        let certificate = self.ca.peer(cluster_id, node, &key.public())?;
        let accepted = trust.admit(name, &certificate, &self.ca.certificate)?;
        install(
            data_dir,
            PEER_FILES,
            [&accepted.pem, &key.private(), &self.ca.certificate],
        )?;
        Ok(accepted.missing_cas)
    }
}

/// Issues the certificates of the client listeners, to try out TLS.
#[derive(Debug)]
pub struct DevCertificates(Authority);

impl DevCertificates {
    /// Creates the CA and an operator's certificate in `out`.
    pub fn begin(out: &Path) -> Result<Self> {
        let name = "epochd clients, for development";
        let ca = create_authority(
            name,
            &out.join(CLIENT_CA_FILE),
            &out.join(CLIENT_CA_KEY_FILE),
        )?;
        let key = TlsKey::generate()?;
        let certificate = ca.client("epochd-user:operator", &key)?;
        write_private(&out.join("operator-key.pem"), &key.private())?;
        write_private(&out.join("operator.pem"), &certificate)?;
        Ok(Self(ca))
    }

    /// Reads the CA that [`begin`](Self::begin) created in `out`.
    pub fn read(out: &Path) -> Result<Self> {
        read_authority(&out.join(CLIENT_CA_FILE), &out.join(CLIENT_CA_KEY_FILE)).map(Self)
    }

    /// Issues one node's certificate into its data folder.
    pub fn write(&self, addresses: &Addresses, data_dir: &Path) -> Result<()> {
        let names = HostName::of_server(&[&addresses.client, &addresses.admin])?;
        let key = TlsKey::generate()?;
        let certificate = self.0.server(&names, &key)?;
        install(
            data_dir,
            CLIENT_FILES,
            [&certificate, &key.private(), &self.0.certificate],
        )
    }
}

fn create_authority(name: &str, certificate_file: &Path, key_file: &Path) -> Result<Authority> {
    let key = TlsKey::generate()?;
    let certificate = key.as_authority(name)?;
    write_private(key_file, &key.private())?;
    write_private(certificate_file, &certificate)?;
    Ok(Authority::new(certificate, key)?)
}

fn read_authority(certificate_file: &Path, key_file: &Path) -> Result<Authority> {
    let certificate = files::read_text_once(certificate_file)?;
    let key = TlsKey::parse(&files::read_text_once(key_file)?);
    key.and_then(|key| Authority::new(certificate, key))
        .with_context(|| {
            format!(
                "{} and its key cannot sign certificates: give a CA's certificate and the key that \
             belongs to it",
                certificate_file.display()
            )
        })
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::fd::AsRawFd as _;

    use super::*;

    #[test]
    fn a_ca_and_its_key_may_come_through_pipes() {
        let key = TlsKey::generate().unwrap();
        let pipes = [key.as_authority("a CA").unwrap(), key.private()].map(|text| {
            let (reader, mut writer) = std::io::pipe().unwrap();
            writer.write_all(text.as_bytes()).unwrap();
            reader
        });
        let [certificate, key] = pipes
            .each_ref()
            .map(|pipe| PathBuf::from(format!("/dev/fd/{}", pipe.as_raw_fd())));
        read_authority(&certificate, &key).unwrap();
    }
}
