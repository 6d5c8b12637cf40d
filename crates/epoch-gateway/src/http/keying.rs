//! Which `Idempotency-Key` the upstream gets.
//!
//! **Invariants:**
//!
//! - An upstream with `idempotent_for` gets the same key in every try of one call, from any gateway
//!   and any holder. `gate/resend.rs` sends calls again on that promise, and a new key would be a
//!   second effect.
//! - A key that epochd makes differs wherever the ledger sees another action: in another scope, under
//!   another intent, and after a failure. An upstream that honours keys would otherwise answer with
//!   the earlier call's result, and do nothing.

use hyper::HeaderMap;

use super::answer;
use crate::gate::{Action, Permit};
use crate::library_ids;
use crate::rule::{Rule, hash};

/// Decides which idempotency key the upstream gets for one action.
#[derive(Clone, Copy)]
pub(crate) struct Keying {
    /// Whether the key derived from the intent replaces a key that the caller has chosen.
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
        let callers = headers.get("idempotency-key");
        let callers = callers.map(|key| String::from_utf8_lossy(key.as_bytes()));
        // Check whether the caller's key is a task's intent id, which one of epochd's libraries
        // made. Such a key is the same in all scopes of a job, so it must be replaced.
        let is_of_task = callers
            .as_ref()
            .is_some_and(|key| library_ids::is_of_task(key.trim_matches('"')))
            && !permit.is_of_format_4;
        #[cfg(feature = "planted-bugs")]
        let is_of_task = is_of_task && !epoch_lab::planted::Bug::TaskKeyUnscoped.is_planted();
        if callers.is_some() && !self.replaces_callers && !is_of_task {
            return;
        }
        let has_rounds = !permit.is_of_format_4;
        #[cfg(feature = "planted-bugs")]
        let has_rounds = has_rounds && !epoch_lab::planted::Bug::KeyOutlivesFailure.is_planted();
        let round = if has_rounds { permit.round } else { 0 };
        let key = match &permit.intent {
            Some((scope, intent)) => key_of(scope.as_str(), intent.as_str(), round),
            None if self.is_needed => permit.call.to_string(),
            None => return,
        };
        answer::set(headers, "idempotency-key", key);
    }
}

/// The idempotency key for one round of an intent. Upstreams store these keys, so the derivation
/// must never change.
pub(super) fn key_of(scope: &str, intent: &str, round: u64) -> String {
    match round {
        0 => hash(&format!("{scope}\n{intent}")),
        _ => hash(&format!("{scope}\n{intent}\n{round}")),
    }
}
