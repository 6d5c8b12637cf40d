//! Fetching an issuer's keys by OpenID Connect Discovery.
//!
//! Only two URLs are requested: the issuer's discovery document, and the key set that the document
//! names. Redirects are not followed.

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use epoch_core::{NotText, decode_text, decode_text_lossy, error_chain};
use epochd_machine::{IssuerKeys, TokenIssuer};
use reqwest::header::{ACCEPT, AUTHORIZATION, HeaderMap, HeaderValue};
use reqwest::{Certificate, Client, StatusCode, Url, redirect};
use serde::Deserialize;
use serde_json::Value;
use tokio::task::spawn_blocking;

use crate::login::claims::shown;
use crate::login::keys::{self, KeySetError};

/// How long a call waits for both requests together. They may go to two hosts, and a name server that
/// does not answer adds 5 s to each host's lookup.
pub const FETCH_WITHIN: Duration = Duration::from_secs(12);
/// The size limit of a fetched document. It has room for the maximum number of keys, each with a
/// chain of certificates.
const DOCUMENT_BYTES_MAX: usize = 512 << 10;

/// Why an issuer's keys could not be fetched. Print this error together with its chain of source
/// errors.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each message says what its variant means")]
pub enum KeyFetchError {
    #[error("discovery needs an https URL (http only on loopback) without a user or a query")]
    IssuerUrl,
    #[error("{} cannot be read", file.display())]
    Credentials { file: PathBuf, source: io::Error },
    #[error("the CA is not a certificate in PEM")]
    CaNotPem,
    #[error("the system's CAs cannot be loaded; install ca-certificates")]
    Client(#[source] reqwest::Error),
    #[error(transparent)]
    Cancelled(#[from] tokio::task::JoinError),
    #[error("{url}")]
    Document {
        url: Box<Url>,
        source: IssuerDocumentError,
    },
    #[error("{issuer} did not answer within {within:?}")]
    TimedOut { issuer: String, within: Duration },
}

/// What is wrong with the discovery document or the key set, or with the request for it.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each message says what its variant means")]
pub enum IssuerDocumentError {
    #[error(transparent)]
    Request(#[from] reqwest::Error),
    #[error("{0}; if the issuer has a private CA, give that with --issuer-ca")]
    Connection(String),
    #[error(
        "{why}; with this node's --issuer-credentials, a private CA of the issuer must be in {}",
        ca.display()
    )]
    ConnectionWithCredentials { why: String, ca: PathBuf },
    #[error("as Kubernetes' API server: {as_api_server}; as a public issuer: {as_public}")]
    NeitherServer {
        as_api_server: String,
        as_public: String,
    },
    #[error("it answers {0}: every node needs a valid token for it (--issuer-credentials)")]
    Denied(StatusCode),
    #[error("it answers {0}, and no redirect is followed")]
    Redirect(StatusCode),
    #[error("it answers {0}")]
    Status(StatusCode),
    #[error("it is longer than {DOCUMENT_BYTES_MAX} bytes")]
    TooLong,
    #[error(transparent)]
    Encoding(#[from] NotText),
    #[error("it is not JSON")]
    NotJson(#[from] serde_json::Error),
    #[error("its issuer is {0}, and the rule's must be exactly that")]
    OtherIssuer(String),
    #[error("its jwks_uri is {0}, not an https URL")]
    KeySetUrl(String),
    #[error(transparent)]
    KeySet(#[from] KeySetError),
}

impl IssuerDocumentError {
    fn at(self, url: &Url) -> KeyFetchError {
        KeyFetchError::Document {
            url: Box::new(url.clone()),
            source: self,
        }
    }
}

/// A setting of the form `ISSUER=DIR`. The folder contains the file `token`, which the issuer demands
/// for discovery, and the issuer's `ca.crt`.
///
/// This is a setting of the node and not part of a rule, so that no rule can choose which file is sent
/// as a token, which server receives it, or which CA authenticates that server.
///
/// In the folder of a pod's service account, `ca.crt` is the CA of the API server, and a cloud
/// publishes its clusters' keys on another server. Such a server is asked as if this setting were
/// absent, so it never gets the token.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct IssuerCredentials {
    issuer: String,
    folder: PathBuf,
}

impl FromStr for IssuerCredentials {
    /// The error is a plain message, because only clap and serde use it.
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parts = text
            .split_once('=')
            .filter(|(_, folder)| !folder.trim().is_empty());
        let (issuer, folder) = parts.ok_or("write ISSUER=DIR, where DIR has the file token")?;
        let issuer = issuer.trim().to_owned();
        let folder = folder.trim().into();
        discovery_url(&issuer).map_err(|error| error.to_string())?;
        Ok(Self { issuer, folder })
    }
}

impl TryFrom<String> for IssuerCredentials {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

/// Asks `issuer` for its keys, and gives up after `within`.
pub async fn fetch(
    issuer: &TokenIssuer,
    credentials: &[IssuerCredentials],
    within: Duration,
) -> Result<IssuerKeys, KeyFetchError> {
    match tokio::time::timeout(within, discover(issuer, credentials)).await {
        Ok(fetched) => fetched,
        Err(_elapsed) => Err(KeyFetchError::TimedOut {
            issuer: issuer.name.as_str().to_owned(),
            within,
        }),
    }
}

async fn discover(
    issuer: &TokenIssuer,
    credentials: &[IssuerCredentials],
) -> Result<IssuerKeys, KeyFetchError> {
    let name = issuer.name.as_str();
    let own = credentials.iter().find(|given| given.issuer == name);
    let url = discovery_url(name)?;
    let caller = Caller {
        ca: issuer.source.ca.to_vec(),
        credentials: own.map(|own| own.folder.clone()),
        is_local: is_loopback(&url),
    };
    let document = caller.get(&url).await?;
    let url = key_set_url(&document, name, &url).map_err(|error| error.at(&url))?;
    let key_set = caller.get(&url).await?;
    keys::parse_set(&key_set).map_err(|error| IssuerDocumentError::KeySet(error).at(&url))
}

/// How this node calls one issuer.
#[derive(Debug, Clone)]
struct Caller {
    /// The CA of the issuer's rules. If it is empty, the system's CAs are trusted.
    ca: Vec<u8>,
    /// The folder of the issuer's [`IssuerCredentials`], which overrides `ca`.
    credentials: Option<PathBuf>,
    is_local: bool,
}

impl Caller {
    async fn get(&self, url: &Url) -> Result<Vec<u8>, KeyFetchError> {
        let answer = get(&self.client().await?, url).await;
        let (Err(IssuerDocumentError::Connection(why)), Some(folder)) =
            (&answer, &self.credentials)
        else {
            return answer.map_err(|error| error.at(url));
        };
        let why = why.clone();
        if !is_service_account(folder).await? {
            let ca = folder.join("ca.crt");
            return Err(IssuerDocumentError::ConnectionWithCredentials { why, ca }.at(url));
        }
        let anonymous = Self {
            credentials: None,
            ..self.clone()
        };
        let answer = get(&anonymous.client().await?, url).await;
        answer.map_err(|error| {
            let neither = IssuerDocumentError::NeitherServer {
                as_api_server: why,
                as_public: error_chain(&error),
            };
            neither.at(url)
        })
    }

    /// Builds the client in a blocking task, because that reads files.
    async fn client(&self) -> Result<Client, KeyFetchError> {
        let Self {
            ca,
            credentials,
            is_local,
        } = self.clone();
        spawn_blocking(move || client(ca, credentials.as_deref(), is_local)).await?
    }
}

/// Whether the kubelet has filled `folder`. It puts the file `namespace` beside the token.
async fn is_service_account(folder: &Path) -> Result<bool, KeyFetchError> {
    let file = folder.join("namespace");
    Ok(spawn_blocking(move || file.exists()).await?)
}

fn discovery_url(issuer: &str) -> Result<Url, KeyFetchError> {
    let base = issuer.trim_end_matches('/');
    let url = Url::parse(&format!("{base}/.well-known/openid-configuration")).ok();
    let url = url.filter(|url| is_safe(url, true) && !issuer.contains(['?', '#']));
    url.ok_or(KeyFetchError::IssuerUrl)
}

/// Returns the address of the key set that the issuer's discovery document names. The document was
/// fetched from the URL `from`.
fn key_set_url(document: &[u8], issuer: &str, from: &Url) -> Result<Url, IssuerDocumentError> {
    let document: Value = serde_json::from_str(&decode_text(document)?)?;
    let named = &document["issuer"];
    if named != issuer {
        return Err(IssuerDocumentError::OtherIssuer(shown(named)));
    }
    let address = &document["jwks_uri"];
    let url = address.as_str().and_then(|text| Url::parse(text).ok());
    let url = url.filter(|url| is_safe(url, from.scheme() == "http"));
    url.ok_or_else(|| IssuerDocumentError::KeySetUrl(shown(address)))
}

fn is_safe(url: &Url, allows_loopback_http: bool) -> bool {
    let is_local_http = allows_loopback_http && url.scheme() == "http" && is_loopback(url);
    (url.scheme() == "https" || is_local_http) && !url.authority().contains('@')
}

fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// Builds the HTTP client. A new one is built for each request, because Kubernetes replaces the
/// credential files.
fn client(
    mut ca: Vec<u8>,
    credentials: Option<&Path>,
    is_local: bool,
) -> Result<Client, KeyFetchError> {
    let accepted = HeaderValue::from_static("application/json, application/jwk-set+json, */*");
    let mut headers = HeaderMap::from_iter([(ACCEPT, accepted)]);
    if let Some(folder) = credentials {
        let unreadable = |name, source| KeyFetchError::Credentials {
            file: folder.join(name),
            source,
        };
        let token = bearer(&folder.join("token")).map_err(|error| unreadable("token", error))?;
        headers.insert(AUTHORIZATION, token);
        ca = match std::fs::read(folder.join("ca.crt")) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            read => read.map_err(|error| unreadable("ca.crt", error))?,
        };
    }
    let mut builder = Client::builder()
        .user_agent(concat!("epochd/", env!("CARGO_PKG_VERSION")))
        .default_headers(headers)
        .redirect(redirect::Policy::none());
    if is_local {
        builder = builder.no_proxy();
    }
    if !ca.is_empty() {
        builder = builder.tls_certs_only(certificates(&ca)?);
    }
    builder.build().map_err(KeyFetchError::Client)
}

fn bearer(file: &Path) -> io::Result<HeaderValue> {
    let token = std::fs::read_to_string(file)?;
    let header = format!("Bearer {}", epoch_core::trimmed(&token));
    let mut value = HeaderValue::try_from(header).map_err(io::Error::other)?;
    value.set_sensitive(true);
    Ok(value)
}

/// Parses the CAs that an issuer's server is verified with. There must be at least one.
pub fn certificates(pem: &[u8]) -> Result<Vec<Certificate>, KeyFetchError> {
    let all = Certificate::from_pem_bundle(decode_text_lossy(pem).as_bytes()).ok();
    all.filter(|all| !all.is_empty())
        .ok_or(KeyFetchError::CaNotPem)
}

async fn get(client: &Client, url: &Url) -> Result<Vec<u8>, IssuerDocumentError> {
    let sent = client.get(url.clone()).send().await;
    let mut response = match sent.map_err(reqwest::Error::without_url) {
        Err(error) if error.is_connect() => {
            return Err(IssuerDocumentError::Connection(error_chain(&error)));
        }
        sent => sent?,
    };
    match response.status() {
        StatusCode::OK => {}
        status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => {
            return Err(IssuerDocumentError::Denied(status));
        }
        status if status.is_redirection() => return Err(IssuerDocumentError::Redirect(status)),
        status => return Err(IssuerDocumentError::Status(status)),
    }
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        body.extend_from_slice(&chunk);
        if body.len() > DOCUMENT_BYTES_MAX {
            return Err(IssuerDocumentError::TooLong);
        }
    }
    Ok(body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plaintext_is_only_for_loopback_and_never_follows_tls() {
        for (issuer, keys, is_allowed) in [
            ("https://a.test/x/", "https://b.test/k", true),
            ("http://[::1]:1", "http://localhost:1/k", true),
            ("https://a.test", "http://127.0.0.1/k", false),
            ("http://127.0.0.1", "http://a.test/k", false),
            ("https://a.test", "file:///k", false),
            ("http://localhost.a.test", "https://a.test/k", false),
            ("https://u:p@a.test", "https://a.test/k", false),
            ("https://a.test/x?", "https://a.test/k", false),
        ] {
            let document = serde_json::json!({"issuer": issuer, "jwks_uri": keys}).to_string();
            let url = discovery_url(issuer).and_then(|from| {
                key_set_url(document.as_bytes(), issuer, &from).map_err(|error| error.at(&from))
            });
            assert_eq!(url.is_ok(), is_allowed, "{issuer} {keys}");
        }
    }
}
