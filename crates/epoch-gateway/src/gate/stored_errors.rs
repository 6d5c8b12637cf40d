//! Corrects intents that are stored as done although their answer is an error.
//!
//! Gateways of format 4 stored most errors as done, and so does a rule that lists an error under
//! `done`. The ledger does not parse answers, so no migration can find these intents. The gate
//! corrects each one when a call hits it.

use epoch_guard::ledger::{Begun, Entry, Matched, StoredError};

use super::{Action, Gate};
use crate::effect::Effect;
use crate::ledger::error::LedgerError;
use crate::{library_ids, stored};

impl Gate {
    /// If the ledger's decision is based on a stored error that the action's rule does not count as
    /// done, this records that intent as failed and returns true. The ledger must then decide
    /// again.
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
        // The client library numbers a task's equal calls, and puts that number in each intent id.
        // If the id with the next number has been used, the task has already retried this call
        // under that id. Sending this call would then repeat the retry's effect.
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
