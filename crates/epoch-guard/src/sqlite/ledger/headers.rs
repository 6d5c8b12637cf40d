//! Which headers a guessed intent id stands for. The PostgreSQL guard repeats this in SQL.
//!
//! **Invariant:** two calls with different [headers](Matching::headers) never share an intent.
//!
//! The headers cannot be hashed into the id itself, because the ids of stored intents, and those
//! that older gateways send, were computed without headers. So the id belongs to the first headers
//! that it is used with, and calls with other headers get a *variant* of the id.

use epoch_core::{IntentId, Scope};

use super::LedgerBatch;
use crate::ledger::{Call, Matching};
use crate::sqlite::GuardError;
use crate::sqlite::statement::{execute, query_row};

const STEP: &str = "tell calls apart by their headers";

impl LedgerBatch<'_> {
    /// Returns the call with the intent id that belongs to its headers.
    pub(super) fn by_headers(
        &self,
        scope: &Scope,
        call: &Call,
        matching: &Matching,
    ) -> Result<Call, GuardError> {
        let (Some(intent), Some(headers)) = (&call.intent, matching.headers) else {
            return Ok(call.clone());
        };
        let sql = "SELECT 1 FROM main.epoch_guessed_headers
            WHERE scope = ? AND intent = ? AND headers <> ?";
        let params = (scope.as_str(), intent.as_str(), headers.0);
        let taken = query_row(&self.transaction, STEP, sql, params, |_| Ok(()))?;
        let variant = taken.and_then(|()| matching.variant(call));
        Ok(variant.unwrap_or_else(|| call.clone()))
    }

    /// Records that a call is sent or replayed under the intent id `latest`. `asked` is the id with
    /// which the call arrived.
    pub(super) fn record_headers(
        &self,
        scope: &Scope,
        asked: &IntentId,
        latest: &IntentId,
        matching: &Matching,
    ) -> Result<(), GuardError> {
        let Some(headers) = matching.headers else {
            return Ok(());
        };
        let sql = "INSERT INTO main.epoch_guessed_headers VALUES (?1, ?2, ?3, ?4, ?5)
            ON CONFLICT DO UPDATE SET latest = ?4, used_at_ms = ?5";
        let params = (
            scope.as_str(),
            asked.as_str(),
            headers.0,
            latest.as_str(),
            self.now_ms,
        );
        execute(&self.transaction, STEP, sql, params).map(drop)
    }

    /// Deletes expired rows of headers. The limit on their number is the same as for the intents in
    /// one sweep.
    pub(super) fn sweep_headers(&self) -> Result<(), GuardError> {
        let sql = "DELETE FROM main.epoch_guessed_headers NOT INDEXED WHERE rowid IN (
            SELECT rowid FROM main.epoch_guessed_headers h INDEXED BY epoch_guessed_headers_by_age
            WHERE used_at_ms <= ?1 - (SELECT intent_age_ms FROM main.epoch_retention)
                AND NOT EXISTS (SELECT 1 FROM main.epoch_intent i
                    WHERE i.scope = h.scope AND i.intent = h.latest)
                AND NOT EXISTS (SELECT 1 FROM main.epoch_call c
                    WHERE c.scope = h.scope AND c.resolved IS NULL AND c.intent = h.latest)
            LIMIT 64)";
        execute(&self.transaction, STEP, sql, [self.now_ms]).map(drop)
    }
}
