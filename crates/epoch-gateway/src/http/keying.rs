//! Which `Idempotency-Key` the upstream gets.
//!
//! **Invariant:** an upstream with `idempotent_for` gets the same key in every attempt at one
//! intent, from any gateway and any holder. `gate/resend.rs` sends calls again on that promise, and
//! a new key would be a second effect.

use hyper::HeaderMap;

use super::answer;
use crate::gate::{Action, Permit};
use crate::rule::{Rule, hash};

/// How one action gets its key.
#[derive(Clone, Copy)]
pub(crate) struct Keying {
    /// Whether the intent's key replaces one that the caller has sent.
    replaces_callers: bool,
    /// Whether the call may be sent again, and so needs a key even without an intent.
    is_needed: bool,
}

impl Keying {
    pub(crate) fn of(rule: &Rule, action: &Action) -> Self {
        Self {
            replaces_callers: rule.replaces_key(),
            is_needed: action.idempotent_for.is_some(),
        }
    }

    pub(crate) fn apply(self, headers: &mut HeaderMap, permit: &Permit) {
        if headers.contains_key("idempotency-key") && !self.replaces_callers {
            return;
        }
        let key = match &permit.intent {
            // The upstream's keys are not kept apart by scope.
            Some((scope, intent)) => hash(&format!("{}\n{}", scope.as_str(), intent.as_str())),
            None if self.is_needed => permit.call.to_string(),
            None => return,
        };
        answer::set(headers, "idempotency-key", key);
    }
}
