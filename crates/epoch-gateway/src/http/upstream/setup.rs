//! Builds the [`Upstream`] from the settings: its URL, its TLS and the headers of `header_file`.

use anyhow::{Context as _, Result, ensure};
use epoch_client::Tls;
use hyper::header::{HOST, HeaderName, HeaderValue};
use hyper::{HeaderMap, Uri};

use super::pool::Pool;
use super::{Upstream, strip};
use crate::settings::{Settings, pair, read_text};

impl Upstream {
    pub(crate) fn new(settings: &Settings) -> Result<Self> {
        let uri = parse_url(settings.upstream.as_deref(), "upstream")?;
        let (prefix, mcp_path) = match (settings.mcp, uri.path().trim_end_matches('/')) {
            (Some(true), "") => ("", settings.rule.path.as_deref().unwrap_or("/mcp")),
            (Some(true), path) => ("", path),
            (_, path) => (path, ""),
        };
        let scheme = uri.scheme_str().unwrap_or_default();
        let host = uri.authority().map_or("", |authority| authority.as_str());
        let mut headers = HeaderMap::from_iter([(HOST, host.parse()?)]);
        if let Some(path) = &settings.header_file {
            headers.extend(parse_headers(&read_text(path)?).context("header_file")?);
        }
        let ca = settings.upstream_ca.as_deref();
        let pair = pair(
            &settings.upstream_cert,
            &settings.upstream_key,
            "upstream_cert and upstream_key",
        )?;
        ensure!(
            scheme == "https" || ca.is_none() && pair.is_none(),
            "upstream_ca and upstream_cert need an https:// upstream"
        );
        let tls = (scheme == "https")
            .then(|| Tls::from_files(ca, pair))
            .transpose()?;
        let public_url = match settings.public_url.as_deref() {
            None => String::new(),
            given => parse_url(given, "public_url")?.to_string(),
        };
        let virtual_host = String::from_utf8_lossy(headers[HOST].as_bytes());
        Ok(Self {
            name: format!(
                "{scheme}://{host}{prefix}{} {virtual_host}",
                mcp_path.trim_end_matches('/')
            ),
            url: format!("{scheme}://{host}{prefix}"),
            prefix: prefix.to_owned(),
            mcp_path: mcp_path.trim_end_matches('/').to_owned(),
            public_url: public_url.trim_end_matches('/').to_owned(),
            headers,
            pool: Pool::new(uri.clone(), tls),
        })
    }
}

/// Parses the URL in the setting `name`. No error repeats the URL, because it may hold a password.
fn parse_url(url: Option<&str>, name: &str) -> Result<Uri> {
    let uri = url.and_then(|url| epoch_core::trimmed(url).parse::<Uri>().ok());
    let uri = uri.filter(|uri| matches!(uri.scheme_str(), Some("http" | "https")));
    let uri =
        uri.with_context(|| format!("give {name} as a URL that begins with http:// or https://"))?;
    let host = uri.authority().map_or("", |authority| authority.as_str());
    ensure!(
        uri.query().is_none() && !host.contains('@'),
        "{name} takes no user or query; put credentials into header_file"
    );
    ensure!(
        uri.port().is_some() || uri.host() == Some(host),
        "the port of {name} is not valid"
    );
    Ok(uri)
}

fn parse_headers(text: &str) -> Result<HeaderMap> {
    let mut headers = HeaderMap::new();
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if !line.is_empty() && !line.starts_with('#') {
            let wrong =
                || format!("line {number} is not a header, such as `Authorization: Bearer TOKEN`");
            let (name, mut value) = parse_header(line).with_context(wrong)?;
            value.set_sensitive(true);
            headers.insert(name, value);
        }
    }
    strip(&mut headers);
    ensure!(!headers.is_empty(), "it has no header");
    Ok(headers)
}

/// Reads `Name: value`.
fn parse_header(line: &str) -> Option<(HeaderName, HeaderValue)> {
    let (name, value) = line.split_once(':')?;
    // Convert from bytes, because a value may have text that is not ASCII.
    let value = HeaderValue::from_bytes(value.trim_ascii().as_bytes());
    name.trim_ascii().parse().ok().zip(value.ok())
}
