//! A URL's origin: its scheme, host and port (RFC 6454). The origin decides whether a request gets
//! the certificate.

use hyper::Uri;

/// A normalised origin, such as `https://example.org`. It is in lower case, and omits a default
/// port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Origin(String);

impl Origin {
    /// Returns the URL's origin, or `None` if the URL is not an absolute HTTP URL. A URL with a
    /// user name also gives `None`, because parsers disagree on where its host begins.
    pub(super) fn of(url: &Uri) -> Option<Self> {
        let scheme = url.scheme_str()?;
        let authority = url.authority()?.as_str();
        let default_port = match scheme {
            "http" => ":80",
            "https" => ":443",
            _ => return None,
        };
        let host = authority.trim_suffix(default_port);
        (!host.contains('@')).then(|| Self(format!("{scheme}://{}", host.to_ascii_lowercase())))
    }

    pub(super) fn url(&self, path: &str) -> String {
        format!("{}{path}", self.0)
    }
}
