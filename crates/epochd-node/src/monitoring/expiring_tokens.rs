//! This file finds the bearer tokens that expire soon, for the status and the metrics.

use epoch_core::Principal;
use epoch_proto::{health, v1};
use epochd_machine::{State, Token};

/// Summarises the tokens that expire soon. Every caller gets the same counts, and so the same
/// health verdict, but does not see other tenants' names.
pub(super) fn summary(
    state: &State,
    now_ms: u64,
    caller: Option<&Principal>,
) -> Option<v1::ExpiringTokens> {
    let due = state.all_tokens().filter_map(|token| {
        let left_s = left_s_if_due(token, now_ms)?;
        let mut siblings = state.tokens(&token.principal);
        (!siblings.any(|sibling| succeeds(sibling, token))).then_some((left_s, token))
    });
    let due: Vec<_> = due.into_iter().collect();
    let (left_s, first) = due.iter().min_by_key(|(left_s, _)| *left_s)?;
    let may_see = caller == Some(&first.principal) || state.may_operate(caller);
    Some(v1::ExpiringTokens {
        count: u32::try_from(due.len()).unwrap_or(u32::MAX),
        left_s: *left_s,
        principal: may_see.then(|| first.principal.to_string()),
        label: may_see.then(|| first.label.to_string()),
    })
}

/// If a token is due for renewal, returns how many seconds it has left. An expired token does not
/// count as due. Otherwise a token that was meant to lapse would mark the cluster as degraded for
/// good.
fn left_s_if_due(token: &Token, now_ms: u64) -> Option<u64> {
    let expires_ms = token.expires_ms?.get();
    let left_s = expires_ms.checked_sub(now_ms)? / 1_000;
    let lifetime_s = expires_ms.saturating_sub(token.created_ms) / 1_000;
    health::is_due_for_renewal(left_s, lifetime_s).then_some(left_s)
}

/// Whether `new` is the replacement for `old`: it was added in the second half of `old`'s life, and
/// outlives `old`. If the principal got `new` earlier than that, the token more likely belongs to
/// another host.
fn succeeds(new: &Token, old: &Token) -> bool {
    old.expires_ms.is_some_and(|end_ms| {
        new.created_ms >= old.created_ms.midpoint(end_ms.get()) && !new.has_expired(end_ms.get())
    })
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use epochd_machine::{TokenHash, TokenLabel};

    use super::*;

    const NEVER: u64 = 0;

    fn token(created_s: u64, expires_s: u64) -> Token {
        Token {
            hash: TokenHash([0; 32]),
            principal: "worker".parse().unwrap(),
            label: TokenLabel::parse("label").unwrap(),
            created_ms: created_s * 1_000,
            expires_ms: NonZeroU64::new(expires_s * 1_000),
        }
    }

    #[test]
    fn a_token_is_due_from_its_last_fifth_until_it_expires() {
        let left_s =
            [180_000, 181_000, 201_000].map(|now_ms| left_s_if_due(&token(100, 200), now_ms));
        assert_eq!(left_s, [None, Some(19), None]);
        assert_eq!(left_s_if_due(&token(100, NEVER), 181_000), None);
    }

    #[test]
    fn only_a_late_token_that_lives_longer_is_a_successor() {
        let old = token(100, 200);
        assert!(succeeds(&token(150, 250), &old));
        assert!(succeeds(&token(190, NEVER), &old));
        assert!(!succeeds(&token(149, NEVER), &old));
        assert!(!succeeds(&token(190, 200), &old));
    }
}
