//! Issuing TLS certificates. Keys and certificates are passed as PEM.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use epoch_core::{ClusterId, NodeId};
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, SanType, SerialNumber, SubjectPublicKeyInfo,
};

use crate::certificate::PROVISIONAL_SUBJECT;
use crate::secrets::random;
use crate::{Certificate, HostName, IssueError, TlsKey};

const DAY: Duration = Duration::from_secs(86_400);
const AUTHORITY_DAYS: u32 = 20 * 365;
/// How long a certificate lasts, unless a job renews it.
pub const CERTIFICATE_DAYS: u32 = 10 * 365;

/// The name in a node's certificate for its peers.
pub fn peer_uri(cluster_id: ClusterId, node: NodeId) -> String {
    format!("epochd://{cluster_id}/node/{node}")
}

impl TlsKey {
    /// Returns a self-signed CA certificate for this key.
    pub fn as_authority(&self, name: &str) -> Result<String, IssueError> {
        let mut params = params(name, AUTHORITY_DAYS)?;
        // The CA may sign only leaf certificates.
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        Ok(params.self_signed(&self.0)?.pem())
    }

    /// Returns a self-signed server certificate. No client trusts such a certificate.
    pub fn provisional_certificate(&self) -> Result<String, IssueError> {
        Ok(params(PROVISIONAL_SUBJECT, CERTIFICATE_DAYS)?
            .self_signed(&self.0)?
            .pem())
    }

    /// Vouches for the successor of this key, whose certificate is `current`. The result has the
    /// form of a certificate for `next`, and [`Certificate::endorsed_key`] reads it. No verifier
    /// accepts it in a handshake, because `current` is not a CA's.
    pub fn endorse(&self, current: &Certificate, next: &Self) -> Result<String, IssueError> {
        let issuer = Issuer::from_ca_cert_pem(&current.to_pem(), &self.0)?;
        Ok(params("epochd next key", 1)?
            .signed_by(&next.0, &issuer)?
            .pem())
    }
}

/// A CA with its private key.
#[derive(Debug)]
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// The CA's certificate alone.
    pub own: Certificate,
    /// The CA's certificate, and any other certificates from the same file.
    pub certificate: String,
}

impl Authority {
    /// Finds the CA that has `key` among the certificates in a text. During a rotation, that CA may not
    /// be the first certificate.
    pub fn new(certificate: String, key: TlsKey) -> Result<Self, IssueError> {
        let own = Certificate::parse_all(&certificate).find(|ca| ca.is_for(&key));
        let own = own.ok_or(IssueError::OtherKey)?;
        let issuer = Issuer::from_ca_cert_pem(&own.to_pem(), key.0)?;
        Ok(Self {
            issuer,
            own,
            certificate,
        })
    }

    /// Issues a node's peer certificate. The node uses it both as client and as server in connections
    /// to its peers.
    pub fn peer(
        &self,
        cluster_id: ClusterId,
        node: NodeId,
        public_key: &str,
    ) -> Result<String, IssueError> {
        let mut params = params(&format!("epochd node {node}"), CERTIFICATE_DAYS)?;
        params.subject_alt_names = vec![SanType::URI(peer_uri(cluster_id, node).try_into()?)];
        params.extended_key_usages = vec![ServerAuth, ClientAuth];
        self.sign(&params, &SubjectPublicKeyInfo::from_pem(public_key)?)
    }

    /// A server's certificate.
    pub fn server(&self, names: &BTreeSet<HostName>, key: &TlsKey) -> Result<String, IssueError> {
        self.sign(&server_params(names, CERTIFICATE_DAYS)?, &key.0)
    }

    /// Issues a server certificate for a node's own key. The CA's certificate follows it, so that
    /// the node can report when the CA expires.
    pub fn server_chain(
        &self,
        names: &BTreeSet<HostName>,
        public_key: &str,
        days: u32,
    ) -> Result<String, IssueError> {
        let key = SubjectPublicKeyInfo::from_pem(public_key)?;
        Ok(self.sign(&server_params(names, days)?, &key)? + &self.own.to_pem())
    }

    /// A client's certificate for the principal `uri`.
    pub fn client(&self, uri: &str, key: &TlsKey) -> Result<String, IssueError> {
        let mut params = params(uri, CERTIFICATE_DAYS)?;
        params.subject_alt_names = vec![SanType::URI(uri.try_into()?)];
        params.extended_key_usages = vec![ClientAuth];
        self.sign(&params, &key.0)
    }

    fn sign(
        &self,
        params: &CertificateParams,
        key: &impl PublicKeyData,
    ) -> Result<String, IssueError> {
        Ok(params.signed_by(key, &self.issuer)?.pem())
    }
}

fn server_params(names: &BTreeSet<HostName>, days: u32) -> Result<CertificateParams, IssueError> {
    let mut params = params("epochd", days)?;
    params.extended_key_usages = vec![ServerAuth];
    for name in names {
        params.subject_alt_names.push(match name {
            HostName::Dns(name) => SanType::DnsName(name.as_str().try_into()?),
            HostName::Ip(address) => SanType::IpAddress(*address),
        });
    }
    Ok(params)
}

fn params(name: &str, days: u32) -> Result<CertificateParams, IssueError> {
    let mut params = CertificateParams::default();
    // Use a random serial number. The default is derived from the key, and would repeat when a key
    // is certified again.
    params.serial_number = Some(SerialNumber::from_slice(&random::<16>()?));
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.use_authority_key_identifier_extension = true;
    let now = SystemTime::now();
    // Backdate the certificate, because the nodes' clocks may differ.
    params.not_before = (now - DAY).into();
    params.not_after = (now + DAY * days).into();
    Ok(params)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn authority() -> Authority {
        let key = TlsKey::generate().unwrap();
        Authority::new(key.as_authority("one name").unwrap(), key).unwrap()
    }

    #[test]
    fn the_successor_of_a_provisional_certificate_has_its_key_and_is_known_by_its_issuer() {
        let read = |text: &str| Certificate::parse(text).unwrap();
        let key = TlsKey::generate().unwrap();
        let first = read(&key.provisional_certificate().unwrap());
        let ca = authority();
        let names = HostName::of_server(&["Node-A.:1", "[fd00::1]:1"]).unwrap();
        let next = read(&ca.server_chain(&names, &first.public_key(), 1).unwrap());
        assert!(first.is_provisional() && !next.is_provisional());
        assert!(next.is_for(&key) && !next.is_for(&TlsKey::generate().unwrap()));
        assert!(next.is_issued_by(&read(&ca.certificate)));
        assert!(!next.is_issued_by(&read(&authority().certificate)));
        assert_eq!(next.names, names);
        assert!(names.contains(&HostName::Dns("node-a".to_owned())));
    }

    #[test]
    fn only_the_holder_of_a_certificates_key_endorses_the_next_key() {
        let [key, next, stranger] = [(); 3].map(|()| TlsKey::generate().unwrap());
        let current = Certificate::parse(&key.provisional_certificate().unwrap()).unwrap();
        let by = |key: &TlsKey| current.endorsed_key(&key.endorse(&current, &next).unwrap());
        assert_eq!(by(&key), Some(next.public()));
        assert_eq!(by(&stranger), None);
    }
}
