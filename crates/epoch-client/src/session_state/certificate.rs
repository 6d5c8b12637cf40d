//! A grant's current certificate, and when to refresh it.

use std::fmt;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use epoch_core::Claims;

/// The longest token that is parsed, in bytes. Verifiers refuse any token that is longer.
const TOKEN_BYTES_MAX: usize = 8 * 1024;
/// After a failed refresh, the next try waits an eighth of the certificate's remaining lifetime,
/// within these bounds.
const RETRY_PART: u64 = 8;
const RETRY_MS_MIN: u64 = 1_000;
const RETRY_MS_MAX: u64 = 600_000;

#[derive(Clone)]
pub(crate) struct CurrentCertificate {
    pub(crate) token: Arc<str>,
    pub(crate) requested_ms: u64,
}

/// Hides the token, which lets anyone write under the grant.
impl fmt::Debug for CurrentCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CurrentCertificate").finish_non_exhaustive()
    }
}

/// A certificate's lifetime, measured on the lease clock. The wall clock is not used, so a wrong
/// wall clock does no harm.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CertificateLifetime {
    requested_ms: u64,
    lifetime_ms: u64,
}

impl CertificateLifetime {
    /// Reads the lifetime from an unverified token. `None` if that fails.
    pub(crate) fn of(token: &str, requested_ms: u64) -> Option<Self> {
        let claims: serde_json::Value = serde_json::from_str(&payload(token)?).ok()?;
        let seconds = |name| claims.get(name).and_then(serde_json::Value::as_u64);
        let lifetime_ms = seconds("exp")?
            .checked_sub(seconds("iat")?)?
            .checked_mul(1_000)?;
        Some(Self {
            requested_ms,
            lifetime_ms,
        })
    }

    /// Returns when to refresh the certificate: between 3/4 and 7/8 of its lifetime, and never
    /// immediately. The random number `draw` picks the point in that range.
    pub(crate) fn refresh_ms(&self, draw: u64) -> u64 {
        let spread = draw % (self.lifetime_ms / 8).max(1);
        let age = (self.lifetime_ms / 4 * 3).saturating_add(spread);
        self.requested_ms.saturating_add(age.max(RETRY_MS_MIN))
    }

    /// When to retry after a failure at `now_ms`.
    pub(crate) fn retry_ms(&self, now_ms: u64) -> u64 {
        let ends_ms = self.requested_ms.saturating_add(self.lifetime_ms);
        let pause = ends_ms.saturating_sub(now_ms) / RETRY_PART;
        now_ms.saturating_add(pause.clamp(RETRY_MS_MIN, RETRY_MS_MAX))
    }
}

/// Reads the claims of a token that a node has just returned, without verifying its signature.
pub(crate) fn claims(token: &str) -> Option<Claims> {
    let payload = payload(token)?;
    let members: serde_json::Value = serde_json::from_str(&payload).ok()?;
    let cluster = members.get("iss")?.as_str()?.strip_prefix("epochd:")?;
    Claims::from_json(cluster.parse().ok()?, &payload).ok()
}

fn payload(token: &str) -> Option<String> {
    // Read only the first part, because all parts of a quorum certificate have the same claims.
    let token = token.split(',').next()?;
    if token.len() > TOKEN_BYTES_MAX {
        return None;
    }
    let payload = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    String::from_utf8(payload).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    fn token(payload: &str) -> String {
        format!("header.{}.signature", URL_SAFE_NO_PAD.encode(payload))
    }

    #[test]
    fn a_refresh_is_due_in_the_last_quarter_and_leaves_time_for_retries() {
        let token = token(r#"{"iat":1000000,"exp":1043200}"#);
        let lifetime = CertificateLifetime::of(&token, 5_000).unwrap();
        for draw in [0, 1, 77_777_777, u64::MAX] {
            let refresh_ms = lifetime.refresh_ms(draw);
            assert!(refresh_ms >= 5_000 + 9 * HOUR_MS, "{refresh_ms}");
            assert!(refresh_ms < 5_000 + 21 * HOUR_MS / 2, "{refresh_ms}");
        }
        let now_ms = 5_000 + 10 * HOUR_MS;
        assert_eq!(lifetime.retry_ms(now_ms), now_ms + RETRY_MS_MAX);
        assert_eq!(
            lifetime.retry_ms(5_000 + 13 * HOUR_MS),
            6_000 + 13 * HOUR_MS
        );
    }

    #[test]
    fn a_quorum_certificate_of_any_length_has_the_lifetime_of_its_parts() {
        let padding = "x".repeat(1_000);
        let part = token(&format!(r#"{{"iat":0,"exp":9,"x":"{padding}"}}"#));
        let parts = vec![part; 9].join(",");
        assert!(parts.len() > TOKEN_BYTES_MAX);
        assert_eq!(
            CertificateLifetime::of(&parts, 7).unwrap().lifetime_ms,
            9_000
        );
    }

    #[test]
    fn a_zero_lifetime_does_not_cause_a_refresh_loop() {
        let lifetime = CertificateLifetime::of(&token(r#"{"iat":7,"exp":7}"#), 5_000).unwrap();
        assert_eq!(lifetime.refresh_ms(77), 5_000 + RETRY_MS_MIN);
    }

    #[test]
    fn an_unreadable_token_has_no_lifetime() {
        for text in [
            "header.payload.signature",
            "",
            &token("{}"),
            &token(r#"{"iat":2,"exp":1}"#),
            &token(r#"{"iat":"1","exp":2}"#),
            &token(&format!(r#"{{"iat":0,"exp":{}}}"#, u64::MAX)),
        ] {
            assert_eq!(CertificateLifetime::of(text, 0), None, "{text}");
        }
    }
}
