//! Fetching an issuer's keys by OpenID Connect Discovery.
//!
//! Only two addresses are asked: the issuer's document, and the key set that this names. Redirects
//! are not followed.

use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use epoch_machine::{IssuerKeys, TokenIssuer};
use reqwest::header::{ACCEPT, AUTHORIZATION, HeaderMap, HeaderValue};
use reqwest::{Certificate, Client, StatusCode, Url, redirect};
use serde::Deserialize;
use serde_json::Value;

use crate::keys;
use crate::refusal::shown;

/// How long a call waits for both requests together.
pub const FETCH_WITHIN: Duration = Duration::from_secs(5);
/// Holds the most keys, each with a chain of certificates.
const DOCUMENT_BYTES_MAX: usize = 512 << 10;

/// `ISSUER=DIR`: the folder with the `token` that an issuer demands for discovery, and its `ca.crt`.
///
/// It is a node's setting, so that no rule can choose a file, its receiver, or the CA that
/// authenticates the receiver.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct IssuerCredentials {
    issuer: String,
    folder: PathBuf,
}

impl FromStr for IssuerCredentials {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parts = text
            .split_once('=')
            .filter(|(_, folder)| !folder.trim().is_empty());
        let (issuer, folder) = parts.ok_or("write ISSUER=DIR, where DIR has the file token")?;
        let (issuer, folder) = (issuer.trim().to_owned(), folder.trim().into());
        discovery_url(&issuer).map_err(|error| format!("{error:#}"))?;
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
) -> Result<IssuerKeys> {
    let name = issuer.name.as_str();
    let own = credentials.iter().find(|it| it.issuer == name);
    let (folder, ca) = (own.map(|it| it.folder.clone()), issuer.source.ca.to_vec());
    let fetching = async {
        let url = discovery_url(name)?;
        let is_local = is_loopback(&url);
        // It reads files.
        let building = tokio::task::spawn_blocking(move || client(ca, folder.as_deref(), is_local));
        let client = building.await??;
        let document = get(&client, &url)
            .await
            .and_then(|it| key_set_url(&it, name, &url));
        let url = document.context(url)?;
        let keys = get(&client, &url).await.and_then(|it| keys::parse_set(&it));
        keys.context(url)
    };
    let fetched = tokio::time::timeout(within, fetching).await.ok();
    fetched.with_context(|| format!("{name} did not answer within {within:?}"))?
}

fn discovery_url(issuer: &str) -> Result<Url> {
    let base = issuer.trim_end_matches('/');
    let url = Url::parse(&format!("{base}/.well-known/openid-configuration")).ok();
    let url = url.filter(|url| is_safe(url, true) && !issuer.contains(['?', '#']));
    url.context("discovery needs an https URL (http only on loopback) without a user or a query")
}

fn key_set_url(document: &[u8], issuer: &str, from: &Url) -> Result<Url> {
    let document: Value =
        serde_json::from_slice(&epoch_core::to_utf8(document)?).context("it is not JSON")?;
    let (named, address) = (&document["issuer"], &document["jwks_uri"]);
    ensure!(
        named == issuer,
        "its issuer is {}, and the rule's must be exactly that",
        shown(named)
    );
    let url = address.as_str().and_then(|it| Url::parse(it).ok());
    let url = url.filter(|url| is_safe(url, from.scheme() == "http"));
    url.with_context(|| format!("its jwks_uri is {}, not an https URL", shown(address)))
}

fn is_safe(url: &Url, allows_loopback_http: bool) -> bool {
    let is_local_http = allows_loopback_http && url.scheme() == "http" && is_loopback(url);
    (url.scheme() == "https" || is_local_http) && !url.authority().contains('@')
}

fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// Made for each fetch, because Kubernetes replaces the files.
fn client(mut ca: Vec<u8>, credentials: Option<&Path>, is_local: bool) -> Result<Client> {
    let accepted = HeaderValue::from_static("application/json, application/jwk-set+json, */*");
    let mut headers = HeaderMap::from_iter([(ACCEPT, accepted)]);
    if let Some(folder) = credentials {
        let unreadable = |name| format!("{} cannot be read", folder.join(name).display());
        let token = bearer(&folder.join("token")).with_context(|| unreadable("token"))?;
        headers.insert(AUTHORIZATION, token);
        ca = match std::fs::read(folder.join("ca.crt")) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            read => read.with_context(|| unreadable("ca.crt"))?,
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
    builder
        .build()
        .context("the CAs cannot be loaded; install ca-certificates, or give --issuer-ca")
}

fn bearer(file: &Path) -> Result<HeaderValue> {
    let token = std::fs::read_to_string(file)?;
    let mut value = HeaderValue::try_from(format!("Bearer {}", epoch_core::trimmed(&token)))?;
    value.set_sensitive(true);
    Ok(value)
}

/// Parses the CAs that an issuer's server is verified with. There must be at least one.
pub fn certificates(pem: &[u8]) -> Result<Vec<Certificate>> {
    let all = Certificate::from_pem_bundle(&epoch_core::to_utf8(pem)?).ok();
    all.filter(|all| !all.is_empty())
        .context("the CA is not a certificate in PEM")
}

async fn get(client: &Client, url: &Url) -> Result<Vec<u8>> {
    let sent = client.get(url.clone()).send().await;
    let mut response = sent.map_err(reqwest::Error::without_url)?;
    match response.status() {
        StatusCode::OK => {}
        status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => {
            bail!(
                "it answers {status}: every node needs a valid token for it (--issuer-credentials)"
            )
        }
        status if status.is_redirection() => {
            bail!("it answers {status}, and no redirect is followed")
        }
        status => bail!("it answers {status}"),
    }
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        body.extend_from_slice(&chunk);
        ensure!(
            body.len() <= DOCUMENT_BYTES_MAX,
            "it is longer than {DOCUMENT_BYTES_MAX} bytes"
        );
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
            let url =
                discovery_url(issuer).and_then(|it| key_set_url(document.as_bytes(), issuer, &it));
            assert_eq!(url.is_ok(), is_allowed, "{issuer} {keys}");
        }
    }
}
