//! Intents that are stored as done, although their answer is an error.
//!
//! Gateways of format 4 stored most errors so, and so does a rule that lists one under `done`. The
//! ledger does not read answers, so no migration can find them. The gate corrects each when a call
//! meets it.

use epoch_guard::ledger::{Begun, Entry, Matched, StoredError};

use super::{Action, Gate};
use crate::effect::Effect;
use crate::ledger::error::LedgerError;
use crate::{library_ids, stored};

impl Gate {
    /// If the decision rests on an error that the action's rule does not count as done, this records
    /// its intent as failed. It then returns true, and the ledger must decide again.
    pub(super) async fn correct_stored_error(
        &self,
        action: &Action,
        entry: &Entry,
        matched: &Matched,
    ) -> Result<bool, LedgerError> {
        let outcome = match &matched.begun {
            Begun::Replay { outcome, .. } if !matched.is_failure => Some(outcome),
            _ => matched.first_outcome.as_ref(),
        };
        let (Some(outcome), Some(intent)) = (outcome, &matched.intent) else {
            return Ok(false);
        };
        let effect = stored::error_code(outcome).map(|code| action.effects.of(&code));
        if effect.is_none_or(|effect| effect == Effect::Done) {
            return Ok(false);
        }
        // The task has counted the error, and tried again under the next id. If this call were sent,
        // it would repeat that one's effect.
        if let Some(next) = library_ids::next_count(intent.as_str())
            && self
                .ledger
                .past(entry.scope.as_str().to_owned(), next, None)
                .await?
                .is_used
        {
            return Ok(false);
        }
        let error = StoredError {
            scope: entry.scope.clone(),
            intent: intent.clone(),
            outcome: outcome.clone(),
            may_have_acted: effect != Some(Effect::NotDone),
        };
        self.ledger.fail_intent(error).await?;
        Ok(true)
    }
}
