//! Issuing TLS certificates.

use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result};
use rcgen::ExtendedKeyUsagePurpose::{self, ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SanType,
};

use super::files;
use super::name::PeerName;
use super::trust::ca_with_key;

const DAY: Duration = Duration::from_secs(86_400);
const AUTHORITY_DAYS: u32 = 20 * 365;
const CERTIFICATE_DAYS: u32 = 10 * 365;

/// A CA with its private key.
#[derive(Debug)]
pub(super) struct CertificateAuthority {
    issuer: Issuer<'static, KeyPair>,
    /// Its certificate, as PEM.
    pub(super) certificate: String,
}

/// A certificate and its key, as PEM.
pub(super) struct IssuedCertificate {
    pub(super) certificate: String,
    pub(super) key: String,
}

impl CertificateAuthority {
    pub(super) fn generate(name: &str) -> Result<Self> {
        let key = KeyPair::generate()?;
        let mut params = params(name, AUTHORITY_DAYS);
        // It signs only leaf certificates.
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = params.self_signed(&key)?.pem();
        Ok(Self {
            issuer: Issuer::new(params, key),
            certificate,
        })
    }

    pub(super) fn read(certificate: &Path, key: &Path) -> Result<Self> {
        let text = |path: &Path| {
            let text = String::from_utf8(files::read(path)?).ok();
            anyhow::Ok(text.ok_or_else(|| files::TlsError::NoCertificate(path.into()))?)
        };
        let pem = text(certificate)?;
        let key = text(key)?;
        let issuer = KeyPair::from_pem(&key).and_then(|key| {
            let own = ca_with_key(&pem, key.public_key_raw());
            Issuer::from_ca_cert_pem(own.as_ref().unwrap_or(&pem), key)
        });
        let issuer = issuer.with_context(|| {
            format!(
                "{} and its key cannot sign certificates: give a CA's certificate and the key that \
                 belongs to it",
                certificate.display()
            )
        })?;
        Ok(Self {
            issuer,
            certificate: pem,
        })
    }

    /// Its key, as PEM.
    pub(super) fn key(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// A node's certificate, for both ends of a connection to a peer.
    pub(super) fn peer(&self, name: PeerName) -> Result<IssuedCertificate> {
        let uri = SanType::URI(name.to_string().try_into()?);
        let subject = format!("epochd node {}", name.node);
        self.issue(&subject, vec![uri], &[ServerAuth, ClientAuth])
    }

    /// A server's certificate for these host names and addresses.
    pub(super) fn server(&self, hosts: &[&str]) -> Result<IssuedCertificate> {
        let mut names = Vec::new();
        for host in hosts {
            let name = match host
                .trim_start_matches('[')
                .trim_end_matches(']')
                .parse::<IpAddr>()
            {
                Ok(address) => SanType::IpAddress(address),
                Err(_not_an_address) => SanType::DnsName((*host).try_into()?),
            };
            if !names.contains(&name) {
                names.push(name);
            }
        }
        self.issue("epochd", names, &[ServerAuth])
    }

    /// A client's certificate for the principal `uri`.
    pub(super) fn client(&self, uri: &str) -> Result<IssuedCertificate> {
        self.issue(uri, vec![SanType::URI(uri.try_into()?)], &[ClientAuth])
    }

    fn issue(
        &self,
        subject: &str,
        names: Vec<SanType>,
        usages: &[ExtendedKeyUsagePurpose],
    ) -> Result<IssuedCertificate> {
        let mut params = params(subject, CERTIFICATE_DAYS);
        params.subject_alt_names = names;
        params.extended_key_usages = usages.to_vec();
        let key = KeyPair::generate()?;
        let certificate = params.signed_by(&key, &self.issuer)?.pem();
        let key = key.serialize_pem();
        Ok(IssuedCertificate { certificate, key })
    }
}

fn params(name: &str, days: u32) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.use_authority_key_identifier_extension = true;
    let now = SystemTime::now();
    // Backdated, because the nodes' clocks may differ.
    params.not_before = (now - DAY).into();
    params.not_after = (now + DAY * days).into();
    params
}
