//! A caller's credential: a bearer token or a client certificate. A follower forwards it, with the
//! token hashed, and the leader checks it.

use std::sync::Arc;

use axum::http::{HeaderMap, HeaderValue, header};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use epoch_machine::TokenHash;
use tonic::metadata::AsciiMetadataValue;

use crate::token::{decode_hash, encode_hash, hash_of_token};

const TOKEN_BYTES_MAX: usize = 512;
/// Between nodes: the hash of the token, as base64url.
const TOKEN_HASH: &str = "epochd-token-hash";
/// Between nodes: the URI of the client certificate, as base64url.
const URI: &str = "epochd-uri";

/// A credential that has not been checked yet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) enum Credential {
    #[default]
    None,
    /// The SHA-256 of a bearer token.
    Token(TokenHash),
    /// The URI in a verified client certificate.
    Uri(Arc<str>),
    /// Carries the reason.
    Malformed(&'static str),
}

impl Credential {
    /// A token overrides the connection's certificate, because the caller chose it for this call.
    pub(super) fn of_client(headers: &HeaderMap, uris: &[String]) -> Self {
        let mut given = headers.get_all(header::AUTHORIZATION).iter();
        match (given.next(), given.next()) {
            (None, _) => match uris {
                [] => Self::None,
                [uri] => Self::Uri(uri.as_str().into()),
                _ => Self::Malformed("the client certificate has more than one URI"),
            },
            (Some(value), None) => Self::of_header(value),
            (Some(_), Some(_)) => Self::Malformed("authorization is given twice"),
        }
    }

    fn of_header(value: &HeaderValue) -> Self {
        const FORM: &str = "authorization is not of the form: Bearer <token>";
        let token = value.to_str().ok().and_then(|text| {
            let (scheme, token) = text.trim().split_once(' ')?;
            scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
        });
        match token {
            Some(token) if (1..=TOKEN_BYTES_MAX).contains(&token.len()) => {
                Self::Token(hash_of_token(token))
            }
            _ => Self::Malformed(FORM),
        }
    }

    /// The credential of a request that a follower forwarded.
    pub(super) fn of_peer(headers: &HeaderMap) -> Self {
        let parsed = match (headers.get(TOKEN_HASH), headers.get(URI)) {
            (None, None) => Some(Self::None),
            (Some(hash), _) => decode_hash(hash).map(Self::Token),
            (None, Some(uri)) => {
                let uri = URL_SAFE_NO_PAD.decode(uri).unwrap_or_default();
                String::from_utf8(uri).ok().map(|uri| Self::Uri(uri.into()))
            }
        };
        parsed.unwrap_or(Self::Malformed("the forwarded credential is malformed"))
    }

    /// A request to the leader that carries this credential.
    pub(super) fn forwarded_with<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        let (name, value) = match self {
            Self::None | Self::Malformed(_) => return request,
            Self::Token(hash) => (TOKEN_HASH, encode_hash(hash)),
            Self::Uri(uri) => (URI, URL_SAFE_NO_PAD.encode(uri.as_bytes())),
        };
        // Base64url is always a valid header value.
        if let Ok(value) = AsciiMetadataValue::try_from(value) {
            request.metadata_mut().insert(name, value);
        }
        request
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_overrides_a_certificate_and_ambiguous_credentials_are_malformed() {
        let of = |values: &[&str], uris: &[&str]| {
            let values = values
                .iter()
                .map(|value| (header::AUTHORIZATION, value.parse().unwrap()));
            let uris: Vec<_> = uris.iter().map(|uri| (*uri).to_owned()).collect();
            Credential::of_client(&values.collect(), &uris)
        };
        let token = Credential::Token(hash_of_token("secret"));
        assert_eq!(of(&[], &[]), Credential::None);
        assert_eq!(of(&["Bearer secret"], &["u:a"]), token);
        assert_eq!(of(&["bearer  secret "], &[]), token);
        assert_eq!(of(&[], &["u:a"]), Credential::Uri("u:a".into()));
        let long = format!("Bearer {}", "x".repeat(TOKEN_BYTES_MAX + 1));
        for values in [
            &["Basic c2VjcmV0"][..],
            &["Bearer"],
            &["Bearer "],
            &[&long],
            &["Bearer a", "Bearer a"],
        ] {
            let found = of(values, &["u:a"]);
            assert!(matches!(found, Credential::Malformed(_)), "{values:?}");
        }
        assert!(matches!(of(&[], &["u:a", "u:b"]), Credential::Malformed(_)));
    }

    #[test]
    fn a_forwarded_credential_arrives_unchanged() {
        for credential in [
            Credential::None,
            Credential::Token(hash_of_token("secret")),
            Credential::Uri("epochd-user:ops\u{e9}".into()),
        ] {
            let headers = credential.forwarded_with(()).into_parts().0.into_headers();
            assert_eq!(Credential::of_peer(&headers), credential);
        }
        let garbled = (TOKEN_HASH.parse().unwrap(), HeaderValue::from_static("AA"));
        let found = Credential::of_peer(&HeaderMap::from_iter([garbled]));
        assert!(matches!(found, Credential::Malformed(_)));
    }
}
