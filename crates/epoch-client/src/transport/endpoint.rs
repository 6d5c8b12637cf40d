//! The address of a node's client port.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use tonic::codegen::http::uri::Authority;

/// The longest address that is read, in bytes: a DNS name and a port fit.
const ENDPOINT_BYTES_MAX: usize = 300;

/// The address of a node's client port: `host:port`, with or without `http://` or `https://`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Endpoint {
    scheme: EndpointScheme,
    authority: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum EndpointScheme {
    /// Plaintext, unless the client has TLS options.
    Unspecified,
    Plaintext,
    Tls,
}

/// Why a text is not an endpoint.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not an endpoint; write host:port, as in 127.0.0.1:7600")]
pub struct EndpointError {
    text: String,
}

impl Endpoint {
    /// `host:port`.
    #[must_use]
    pub fn authority(&self) -> &str {
        &self.authority
    }

    /// Whether the endpoint was given with `https://`.
    #[must_use]
    pub fn is_tls(&self) -> bool {
        self.scheme == EndpointScheme::Tls
    }

    /// Fills in a missing scheme: `https://` if `tls`, else `http://`.
    pub(crate) fn with_default_scheme(self, tls: bool) -> Self {
        let scheme = match self.scheme {
            EndpointScheme::Unspecified if tls => EndpointScheme::Tls,
            EndpointScheme::Unspecified => EndpointScheme::Plaintext,
            given => given,
        };
        Self { scheme, ..self }
    }

    /// The name or IP address, without brackets.
    pub(crate) fn host(&self) -> &str {
        let (host, _port) = self.authority.rsplit_once(':').unwrap_or_default();
        host.trim_start_matches('[').trim_end_matches(']')
    }

    /// Whether the address is this host's. Names other than `localhost` are not resolved.
    pub(crate) fn is_loopback(&self) -> bool {
        let address = self.host().parse::<IpAddr>();
        self.host().eq_ignore_ascii_case("localhost") || address.is_ok_and(|ip| ip.is_loopback())
    }

    /// Parses a leader hint that this node sent, and gives the result this endpoint's scheme. Only
    /// a bare `host:port` is accepted: a hint never chooses a scheme or a path.
    pub(crate) fn leader(&self, hint: &str) -> Option<Self> {
        if hint.contains("//") {
            return None;
        }
        let leader: Self = hint.parse().ok()?;
        Some(leader.with_default_scheme(self.is_tls()))
    }
}

impl FromStr for Endpoint {
    type Err = EndpointError;

    fn from_str(text: &str) -> Result<Self, EndpointError> {
        let text = text.trim();
        let refused = || EndpointError {
            text: text.chars().take(ENDPOINT_BYTES_MAX).collect(),
        };
        let (scheme, rest) = match (text.strip_prefix("http://"), text.strip_prefix("https://")) {
            (Some(rest), _) => (EndpointScheme::Plaintext, rest),
            (_, Some(rest)) => (EndpointScheme::Tls, rest),
            (None, None) => (EndpointScheme::Unspecified, text),
        };
        let rest = rest.trim_suffix('/');
        if rest.len() > ENDPOINT_BYTES_MAX || rest.contains('@') {
            return Err(refused());
        }
        let authority: Authority = rest.parse().map_err(|_not_an_authority| refused())?;
        match authority.port_u16() {
            Some(1..) if !authority.host().is_empty() => Ok(Self {
                scheme,
                authority: authority.to_string(),
            }),
            Some(_) | None => Err(refused()),
        }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.is_tls() { "https" } else { "http" };
        write!(f, "{scheme}://{}", self.authority)
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_and_port_are_read_with_and_without_a_scheme() {
        for (text, shown) in [
            ("127.0.0.1:7600", "http://127.0.0.1:7600"),
            ("http://node-a:7600/", "http://node-a:7600"),
            (" node-a:7600\n", "http://node-a:7600"),
            ("[::1]:7600", "http://[::1]:7600"),
            ("https://node-a:7600", "https://node-a:7600"),
        ] {
            assert_eq!(text.parse::<Endpoint>().unwrap().to_string(), shown);
        }
    }

    #[test]
    fn anything_but_host_and_port_is_refused() {
        let no_port_or_host = ["", ":7600", "host", "host:0", "host:99999"];
        let more = ["ftp://host:1", "u@host:1", "h:1/x", "a b:1"];
        for text in no_port_or_host.into_iter().chain(more) {
            assert!(text.parse::<Endpoint>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn a_leader_hint_inherits_the_scheme_and_never_chooses_one() {
        let plain: Endpoint = "http://127.0.0.1:7600".parse().unwrap();
        let tls: Endpoint = "https://127.0.0.1:7600".parse().unwrap();
        let led = |from: &Endpoint| from.leader("127.0.0.1:7601").unwrap().to_string();
        assert_eq!(led(&plain), "http://127.0.0.1:7601");
        assert_eq!(led(&tls), "https://127.0.0.1:7601");
        for hint in ["http://h:1", "https://h:1", "", "x", "u@h:1"] {
            assert_eq!(plain.leader(hint), None, "{hint:?}");
        }
    }

    #[test]
    fn loopback_addresses_and_localhost_are_this_host() {
        for (text, is_loopback) in [
            ("127.0.0.1:1", true),
            ("https://[::1]:1", true),
            ("Localhost:1", true),
            ("10.0.0.1:1", false),
            ("localhost.example:1", false),
        ] {
            let endpoint: Endpoint = text.parse().unwrap();
            assert_eq!(endpoint.is_loopback(), is_loopback, "{text}");
        }
    }
}
