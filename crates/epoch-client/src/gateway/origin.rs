//! A URL's origin: its scheme, host and port (RFC 6454). The origin decides whether a request gets
//! the certificate.

use hyper::Uri;

/// An origin in one form, such as `https://example.org`: lower case, and without a default port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Origin(String);

impl Origin {
    /// The URL's origin. `None` unless the URL is absolute HTTP, and `None` if it has a user name,
    /// because parsers disagree on where the host then begins.
    pub(super) fn of(url: &Uri) -> Option<Self> {
        let scheme = url.scheme_str()?;
        let authority = url.authority()?.as_str();
        let default_port = match scheme {
            "http" => ":80",
            "https" => ":443",
            _ => return None,
        };
        let host = authority.strip_suffix(default_port).unwrap_or(authority);
        (!host.contains('@')).then(|| Self(format!("{scheme}://{}", host.to_ascii_lowercase())))
    }

    pub(super) fn url(&self, path: &str) -> String {
        format!("{}{path}", self.0)
    }
}
