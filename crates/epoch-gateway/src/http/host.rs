//! Protection against DNS rebinding.
//!
//! A web page can point its own name at the gateway's address. Servers notice that by `Host`, but
//! the gateway replaces that header, so it must check it in their place.

use std::net::IpAddr;

use epoch_core::Reason;
use hyper::Uri;
use hyper::http::request::Parts;

use super::request::header;
use super::site::Site;
use crate::refusal::{Refusal, Result, excerpt};

/// Whether a browser sent the request. A browser sends `Origin` with every write, but its
/// same-origin reads can be recognised only by their `User-Agent`.
fn is_from_browser(head: &Parts) -> bool {
    let agent = head.headers.get("user-agent");
    head.headers.contains_key("origin")
        || agent.is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"))
}

pub(super) fn check(site: &Site, head: &Parts) -> Result<()> {
    // Only a local gateway checks the `Host` of every request. Other gateways check only browsers'
    // requests, because workers use host names that the gateway cannot know, such as the name of a
    // Kubernetes Service.
    let is_local =
        site.is_loopback && (site.tools.is_some() || site.settings.certificate_file.is_some());
    // With TLS no check is needed: the gateway's certificate does not match the attacking page's
    // host name, so the browser refuses to connect.
    if site.tls.is_some() || !is_local && !is_from_browser(head) {
        return Ok(());
    }
    let Some(host) = header(&head.headers, "host")? else {
        return Ok(());
    };
    let own = [
        Some(site.upstream.public_url.as_str()),
        site.settings.listen.as_deref(),
    ];
    if name_in(host).is_some_and(|name| {
        is_unregistrable(&name)
            || own
                .into_iter()
                .flatten()
                .filter_map(name_in)
                .any(|own| own == name)
    }) {
        return Ok(());
    }
    let detail = format!(
        "the Host {:?} is not this gateway's, as in DNS rebinding; if it is, set public_url",
        excerpt(host)
    );
    Err(Refusal::new(Reason::PermissionDenied, detail))
}

fn name_in(address: &str) -> Option<String> {
    let uri: Uri = address.trim().parse().ok()?;
    Some(uri.host()?.trim_end_matches('.').to_ascii_lowercase())
}

/// Whether the host name is one that no outsider can register.
fn is_unregistrable(name: &str) -> bool {
    name.parse::<IpAddr>().is_ok()
        || name.starts_with('[')
        || !name.contains('.')
        || [".localhost", ".internal", ".svc", ".cluster.local"]
            .iter()
            .any(|end| name.ends_with(end))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::request::tests::head;
    use crate::settings::Settings;

    #[test]
    fn a_foreign_host_is_refused_where_a_web_page_may_have_sent_it() {
        #[rustfmt::skip]
        let cases = [
            ("mcp = true", true, "Host: LocalHost:7680", true),
            ("mcp = true", true, "Host: [::1]:7680", true),
            ("mcp = true", true, "Host: page.example:7680", false),
            ("mcp = true", true, "Host: localhost.page.example", false),
            ("mcp = true\npublic_url = 'https://tools.example/a'", true, "Host: tools.example", true),
            ("mcp = true", false, "Host: tools.example", true),
            ("mcp = true", false, "Host: page.example\nOrigin: http://page.example", false),
            ("", true, "Host: mail.example", true),
            ("", true, "Host: page.example\nUser-Agent: Mozilla/5.0", false),
        ];
        for case @ (more, is_loopback, headers, passes) in cases {
            let file = format!(
                "upstream = 'http://api.invalid'\nscope = 'a'\nallow_plaintext = true\n{more}"
            );
            let site = Site::new(Settings::parse(&file).unwrap(), is_loopback).unwrap();
            assert_eq!(
                check(&site, &head("GET /", headers)).is_ok(),
                passes,
                "{case:?}"
            );
        }
    }
}
