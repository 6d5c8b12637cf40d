//! A caller's credential: a bearer token or a client certificate. A follower forwards it, and the
//! leader checks it. A JWT is forwarded whole, and any other token as its hash.

use std::sync::Arc;

use axum::http::{HeaderMap, HeaderValue, header};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use epochd_machine::TokenHash;
use epochd_node::login::token_hash::{decode_hash, encode_hash, hash_of_token};
use epochd_node::login::{JWT_BYTES_MAX, WorkloadToken};
use tonic::metadata::AsciiMetadataValue;

const TOKEN_BYTES_MAX: usize = 512;
/// The header in which a follower forwards the hash of a token, as base64url.
const TOKEN_HASH: &str = "epochd-token-hash";
/// The header in which a follower forwards a JWT. The JWT's hash is sent too, so that a leader
/// without JWT support refuses it as an unknown token.
const JWT: &str = "epochd-jwt";
/// The header in which a follower forwards the URI of a client certificate, as base64url.
const URI: &str = "epochd-uri";

/// Looks up a JWT's text in the node's cache of parsed tokens.
type JwtLookup<'a> = &'a dyn Fn(&str) -> Arc<WorkloadToken>;

/// A credential that has not been checked yet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Credential {
    /// The caller presented no credential.
    #[default]
    None,
    /// The SHA-256 of a bearer token.
    Token(TokenHash),
    /// A bearer token that looks like a JWT.
    Jwt {
        /// The JWT, with the result of checking it against the identity rules.
        token: Arc<WorkloadToken>,
        /// Whether the JWT's signing key is unknown, but may arrive with the next fetch from its
        /// issuer.
        is_key_awaited: bool,
    },
    /// The URI in a verified client certificate.
    Uri(Arc<str>),
    /// The credential cannot be used, for the reason given.
    Malformed(&'static str),
}

impl Credential {
    /// Reads a client's credential from its request and its connection. A token overrides the
    /// connection's certificate, because the caller chose the token for this call.
    pub(crate) fn of_client(headers: &HeaderMap, uris: &[String], jwt: JwtLookup<'_>) -> Self {
        let mut given = headers.get_all(header::AUTHORIZATION).iter();
        match (given.next(), given.next()) {
            (None, _) => match uris {
                [] => Self::None,
                [uri] => Self::Uri(uri.as_str().into()),
                _ => Self::Malformed("the client certificate has more than one URI"),
            },
            (Some(value), None) => Self::of_header(value, jwt),
            (Some(_), Some(_)) => Self::Malformed("authorization is given twice"),
        }
    }

    /// Parses an `Authorization` header.
    fn of_header(value: &HeaderValue, jwt: JwtLookup<'_>) -> Self {
        const FORM: &str = "authorization is not of the form: Bearer <token>";
        let token = value.to_str().ok().and_then(|text| {
            let (scheme, token) = text.trim().split_once(' ')?;
            scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
        });
        token.map_or(Self::Malformed(FORM), |token| Self::of_token(token, jwt))
    }

    pub(crate) fn of_token(token: &str, jwt: JwtLookup<'_>) -> Self {
        match token.len() {
            0 => Self::Malformed("the token is empty"),
            bytes if bytes > JWT_BYTES_MAX => {
                Self::Malformed("the token is longer than 8,192 bytes")
            }
            _ if WorkloadToken::is_jwt(token) => jwt(token).into(),
            1..=TOKEN_BYTES_MAX => Self::Token(hash_of_token(token)),
            _ => Self::Malformed("the token is longer than 512 bytes, and is not a JWT"),
        }
    }

    /// Reads the credential of a request that a follower forwarded.
    pub(crate) fn of_peer(headers: &HeaderMap, jwt: JwtLookup<'_>) -> Self {
        if let Some(text) = headers.get(JWT).and_then(|value| value.to_str().ok()) {
            return jwt(text).into();
        }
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

    pub(crate) fn token_hash(&self) -> Option<&TokenHash> {
        match self {
            Self::Token(hash) => Some(hash),
            Self::Jwt { token, .. } => Some(&token.hash),
            Self::None | Self::Uri(_) | Self::Malformed(_) => None,
        }
    }

    /// Wraps `message` in a request to the leader that carries this credential.
    pub(crate) fn forwarded_with<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        let (name, value) = match self {
            Self::None | Self::Malformed(_) => return request,
            Self::Token(hash) => (TOKEN_HASH, encode_hash(hash)),
            Self::Jwt { token, .. } => {
                if let Ok(mut value) = AsciiMetadataValue::try_from(&*token.text) {
                    value.set_sensitive(true);
                    request.metadata_mut().insert(JWT, value);
                }
                (TOKEN_HASH, encode_hash(&token.hash))
            }
            Self::Uri(uri) => (URI, URL_SAFE_NO_PAD.encode(uri.as_bytes())),
        };
        // Base64url is always a valid header value.
        if let Ok(value) = AsciiMetadataValue::try_from(value) {
            request.metadata_mut().insert(name, value);
        }
        request
    }
}

impl From<Arc<WorkloadToken>> for Credential {
    fn from(token: Arc<WorkloadToken>) -> Self {
        Self::Jwt {
            token,
            is_key_awaited: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn no_jwt(text: &str) -> Arc<WorkloadToken> {
        panic!("{text} was taken for a JWT")
    }

    #[test]
    fn a_token_overrides_a_certificate_and_ambiguous_credentials_are_malformed() {
        let of = |values: &[&str], uris: &[&str]| {
            let values = values
                .iter()
                .map(|value| (header::AUTHORIZATION, value.parse().unwrap()));
            let uris: Vec<_> = uris.iter().map(|uri| (*uri).to_owned()).collect();
            Credential::of_client(&values.collect(), &uris, &no_jwt)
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
            assert_eq!(Credential::of_peer(&headers, &no_jwt), credential);
        }
        let garbled = (TOKEN_HASH.parse().unwrap(), HeaderValue::from_static("AA"));
        let found = Credential::of_peer(&HeaderMap::from_iter([garbled]), &no_jwt);
        assert!(matches!(found, Credential::Malformed(_)));
    }
}
