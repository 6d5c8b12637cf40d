//! Reading a TLS certificate, and the names in it.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use rcgen::PublicKeyData as _;
use x509_parser::extensions::GeneralName;
use x509_parser::pem::Pem;

use crate::{IssueError, TlsKey};

/// The subject of a provisional certificate. Clients show it when they refuse the certificate, so
/// it names the next step.
pub(crate) const PROVISIONAL_SUBJECT: &str = "epochd node that waits for epochctl cluster form";

/// The longest host name, as in DNS.
const NAME_BYTES_MAX: usize = 253;

/// The host in `host:port`.
pub fn host_of(address: &str) -> &str {
    address
        .rsplit_once(':')
        .map_or(address, |(host, _port)| host)
}

/// A name by which clients reach a server.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum HostName {
    /// A DNS name, in lower case and without a final dot. It may begin with `*.`.
    Dns(String),
    /// An address.
    Ip(IpAddr),
}

impl HostName {
    /// Returns the names for a server certificate: the hosts in `addresses`, and the names by which a
    /// host reaches itself.
    pub fn of_server(addresses: &[&str]) -> Result<BTreeSet<Self>, IssueError> {
        let hosts = addresses.iter().map(|address| host_of(address));
        hosts
            .chain(["localhost", "127.0.0.1", "::1"])
            .map(str::parse)
            .collect()
    }

    /// Whether the name means "this host" on every host, as `localhost` does.
    pub fn is_local(&self) -> bool {
        match self {
            Self::Dns(name) => name == "localhost",
            Self::Ip(address) => address.is_loopback() || address.is_unspecified(),
        }
    }
}

impl fmt::Display for HostName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Dns(name) => name.fmt(f),
            Self::Ip(address) => address.fmt(f),
        }
    }
}

impl FromStr for HostName {
    type Err = IssueError;

    fn from_str(text: &str) -> Result<Self, IssueError> {
        let text = text.trim();
        let in_brackets = text
            .strip_prefix('[')
            .and_then(|rest| rest.strip_suffix(']'));
        if let Ok(address) = in_brackets.unwrap_or(text).parse() {
            return Ok(Self::Ip(address));
        }
        let name = text.trim_suffix('.');
        let fits = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        let is_label = |label: &str| !label.is_empty() && label.bytes().all(fits);
        let mut labels = name.trim_prefix("*.").split('.');
        match name.len() <= NAME_BYTES_MAX && labels.all(is_label) {
            true => Ok(Self::Dns(name.to_ascii_lowercase())),
            false => Err(IssueError::HostName(text.to_owned())),
        }
    }
}

/// A certificate that is well-formed. Nothing in it is verified.
#[derive(Debug, Clone)]
pub struct Certificate {
    pem: Pem,
    /// A `SubjectPublicKeyInfo`, as DER.
    public_key: Vec<u8>,
    subject: String,
    /// The host names that the certificate is valid for.
    pub names: BTreeSet<HostName>,
    /// The URIs that the certificate names.
    pub uris: Vec<String>,
    /// When the certificate becomes valid, in seconds since 1970.
    pub begins_s: u64,
    /// When the certificate expires, in seconds since 1970.
    pub expires_s: u64,
}

impl Certificate {
    /// Reads the first certificate of a PEM text.
    pub fn parse(text: &str) -> Result<Self, IssueError> {
        Self::parse_all(text)
            .next()
            .ok_or(IssueError::NoCertificate)
    }

    /// Returns the certificates of a PEM text, up to the first damaged one.
    pub fn parse_all(text: &str) -> impl Iterator<Item = Self> {
        let blocks = Pem::iter_from_buffer(text.as_bytes()).map_while(Result::ok);
        blocks
            .filter(|block| block.label == "CERTIFICATE")
            .map_while(Self::from_block)
    }

    fn from_block(pem: Pem) -> Option<Self> {
        let parsed = pem.parse_x509().ok()?;
        let extension = parsed.subject_alternative_name().ok()?;
        let names = extension
            .iter()
            .flat_map(|names| &names.value.general_names);
        let uri = |name: &GeneralName<'_>| match *name {
            GeneralName::URI(uri) => Some(uri.to_owned()),
            _ => None,
        };
        let [begins_s, expires_s] = [parsed.validity().not_before, parsed.validity().not_after]
            .map(|time| time.timestamp().try_into().unwrap_or(0));
        Some(Self {
            uris: names.clone().filter_map(uri).collect(),
            names: names.filter_map(host_name).collect(),
            public_key: parsed.public_key().raw.to_vec(),
            subject: parsed.subject().to_string(),
            begins_s,
            expires_s,
            pem,
        })
    }

    /// The certificate as PEM.
    pub fn to_pem(&self) -> String {
        encode("CERTIFICATE", &self.pem.contents)
    }

    /// The seconds from the start of the certificate's validity to its expiry.
    pub fn lifetime_s(&self) -> u64 {
        self.expires_s.saturating_sub(self.begins_s)
    }

    /// Returns the certificate as PEM, followed by those `intermediates` that lead to one of the
    /// `trusted` CAs. Returns `None` if no such chain exists.
    pub fn chain_to(&self, trusted: &str, intermediates: &str) -> Option<String> {
        let mut unused: Vec<_> = Self::parse_all(intermediates).collect();
        let mut chain = self.to_pem();
        let mut last = self.clone();
        while !Self::parse_all(trusted).any(|ca| last.is_issued_by(&ca)) {
            last = unused.remove(unused.iter().position(|ca| last.is_issued_by(ca))?);
            chain += &last.to_pem();
        }
        Some(chain)
    }

    /// Whether a node has made this certificate for itself, to use until it is issued a real one.
    pub fn is_provisional(&self) -> bool {
        self.subject.strip_prefix("CN=") == Some(PROVISIONAL_SUBJECT)
    }

    /// Whether epochd or epochctl has made this CA, judging by its name.
    pub fn is_made_by_epochd(&self) -> bool {
        self.subject.starts_with("CN=epochd ")
    }

    /// Whether the key of `ca` has signed this certificate.
    pub fn is_issued_by(&self, ca: &Self) -> bool {
        let (Ok(own), Ok(ca)) = (self.pem.parse_x509(), ca.pem.parse_x509()) else {
            return false;
        };
        own.issuer().as_raw() == ca.subject().as_raw()
            && own.verify_signature(Some(ca.public_key())).is_ok()
    }

    /// Whether this certificate is for `key`.
    pub fn is_for(&self, key: &TlsKey) -> bool {
        self.public_key == key.0.subject_public_key_info()
    }

    /// The certificate's public key, as PEM.
    pub fn public_key(&self) -> String {
        encode("PUBLIC KEY", &self.public_key)
    }

    /// Returns the public key in the result of [`TlsKey::endorse`], if this certificate's key has
    /// made that endorsement.
    pub fn endorsed_key(&self, endorsement: &str) -> Option<String> {
        let next = Self::parse(endorsement).ok()?;
        next.is_issued_by(self).then(|| next.public_key())
    }
}

fn encode(label: &str, der: &[u8]) -> String {
    let config = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    pem::encode_config(&pem::Pem::new(label, der), config)
}

fn host_name(name: &GeneralName<'_>) -> Option<HostName> {
    match *name {
        GeneralName::DNSName(name) => name.parse().ok(),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            let v6 = <[u8; 16]>::try_from(bytes).map(IpAddr::from);
            v4.or(v6).ok().map(HostName::Ip)
        }
        _ => None,
    }
}
