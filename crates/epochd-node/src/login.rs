//! Logs callers in by bearer token. The token is either one that the cluster issued, or a JWT of an
//! outside issuer.
//!
//! | File | Holds |
//! | --- | --- |
//! | `token_hash.rs` | The SHA-256 by which a node knows any bearer token. |
//! | `token.rs` | A presented JWT: joins the steps below, and caches the result. |
//! | `jwt.rs`, `claims.rs` | Parsing a JWT, and its lifetime; reading its claims. |
//! | `keys.rs`, `algorithm.rs` | Parsing an issuer's keys; the accepted algorithms, and verifying a signature. |
//! | `rule.rs`, `pattern.rs`, `template.rs` | Which rule a token falls under; matching its claims; building its principal. |
//! | `refusal.rs` | Why a JWT is refused. |
//! | `fetch.rs`, `shared_keys.rs` | Asking an issuer for its keys; how an operator may change them. |
//!
//! The leader decides when to fetch keys, in the module `access::issuer_keys` of `epochd-node`.
//! Rules and keys are replicated rows, so all nodes agree on them, and none needs the issuer after
//! a restart.

mod algorithm;
mod claims;
pub mod fetch;
mod jwt;
pub mod keys;
mod pattern;
mod refusal;
pub mod rule;
pub mod shared_keys;
mod template;
mod token;
pub mod token_hash;

pub use self::refusal::{JwtDefect, LoginRefusal};
pub use self::template::{PrincipalTemplateError, UnfitPrincipal};
pub use self::token::{JWT_BYTES_MAX, WorkloadToken, WorkloadTokens};

/// For the fuzz target: runs each parser on `text`, and returns whether it is a token or a key set.
///
/// # Panics
/// Panics if a made-up signature verifies, or if a pattern does not match its own text.
#[doc(hidden)]
#[must_use]
pub fn fuzz_identity(text: &str) -> bool {
    assert!(pattern::matches(text, text));
    let (first, rest) = text.split_once('\n').unwrap_or((text, ""));
    let _matches = pattern::matches(first, rest) && pattern::names_owner(first);
    if let Ok(template) = template::PrincipalTemplate::parse(first) {
        let _principal = template.fill(&serde_json::from_str(rest).unwrap_or_default());
    }
    let keys = keys::parse_set(text.as_bytes()).unwrap_or_default();
    for key in keys.iter() {
        for algorithm in &algorithm::ALGORITHMS {
            assert!(!algorithm.verifies(key, text.as_bytes(), &[7; 64]));
        }
    }
    !keys.is_empty() || jwt::Jwt::parse(text).and_then(|jwt| jwt.lifetime()).is_ok()
}
