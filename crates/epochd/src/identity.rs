//! Login by workload identity: a JWT of an outside issuer as the bearer token.
//!
//! [`jwt`] parses a token, [`keys`] verifies its signature, and [`rule`] finds its principal.
//! [`token`] joins these steps and caches the result. The leader keeps the issuers' keys current:
//! [`refresh`] decides when, and [`fetch`] asks the issuer. [`shared_keys`] limits how an operator
//! changes them.

pub(crate) mod fetch;
mod jwt;
pub(crate) mod keys;
mod pattern;
pub(crate) mod refresh;
mod refusal;
pub(crate) mod rule;
pub(crate) mod shared_keys;
mod template;
mod token;

pub use self::fetch::IssuerCredentials;
pub(crate) use self::refusal::LoginRefusal;
pub(crate) use self::token::{JWT_BYTES_MAX, WorkloadToken, WorkloadTokens};

/// For the fuzz target: runs each parser on `text`, and returns whether it is a token or a key set.
///
/// # Panics
/// A made-up signature verifies, or a pattern does not match its own text.
#[must_use]
pub fn fuzz_identity(text: &str) -> bool {
    assert!(pattern::matches(text, text));
    let (first, rest) = text.split_once('\n').unwrap_or((text, ""));
    let _matches = pattern::matches(first, rest) && pattern::names_owner(first);
    if let Ok(template) = template::PrincipalTemplate::parse(first) {
        let _principal = template.fill(&serde_json::from_str(rest).unwrap_or_default());
    }
    let keys = keys::parse_set(text.as_bytes()).unwrap_or_default();
    for (key, algorithm) in keys
        .iter()
        .flat_map(|key| keys::ALGORITHMS.iter().map(move |it| (key, it)))
    {
        assert!(!algorithm.verifies(key, text.as_bytes(), &[7; 64]));
    }
    !keys.is_empty() || jwt::Jwt::parse(text).and_then(|jwt| jwt.lifetime()).is_ok()
}
