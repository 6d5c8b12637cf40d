//! Calls that were answered with an error, and intents that are opened again. The PostgreSQL guard
//! repeats this in SQL.
//!
//! **Invariants:**
//!
//! - A failure is never stored as an intent. Every other reader of the file takes an intent for a
//!   success.
//! - An intent's [round](crate::ledger::Matched::round) does not change while one of its calls is
//!   open. That call may be sent again, and with another key it would take effect twice.
//! - An intent's round does not fall while the intent is done. Otherwise a reopened intent would
//!   reuse an upstream key.

use epoch_core::{IntentId, PayloadDigest, Scope};
use rusqlite::named_params;

use super::{LedgerBatch, corrupt};
use crate::ledger::{
    EndedIntent, Failed, Finish, Finished, IntentPast, OUTCOME_BYTES_MAX, Outcome, REQUEST_BYTES,
    Reopen, Reopened,
};
use crate::sqlite::statement::{execute, query_row};
use crate::sqlite::{GuardError, intents};

const STEP: &str = "keep the failed calls";

impl LedgerBatch<'_> {
    /// Ends a call as failed. Returns `None` if the call has already ended.
    pub fn fail(&self, failed: &Failed) -> Result<Option<Finished>, GuardError> {
        let sql = "SELECT scope, coalesce(intent, ''), iif(intent IS NULL, zeroblob(32), payload),
            check_request FROM main.epoch_call WHERE id = ? AND resolved IS NULL";
        let id = [failed.call.to_string()];
        let open: Option<(String, String, [u8; 32], Option<String>)> =
            query_row(&self.transaction, STEP, sql, id, |row| row.try_into())?;
        if let Some((scope, intent, payload, check)) = open {
            let fits = |outcome: &[u8]| !intent.is_empty() && outcome.len() <= OUTCOME_BYTES_MAX;
            let outcome = failed.outcome.as_deref();
            let outcome = outcome.map(|outcome| if fits(outcome) { outcome } else { &[] });
            self.record_failure(&scope, &intent, PayloadDigest(payload), outcome)?;
            if outcome.is_some() && check.is_some() {
                let sql = "UPDATE main.epoch_failure SET check_request = ?
                    WHERE scope = ? AND intent = ? AND payload = ?";
                execute(
                    &self.transaction,
                    STEP,
                    sql,
                    (check, scope, intent, payload),
                )?;
            }
        }
        self.finish(&Finish {
            call: failed.call,
            outcome: Outcome::NotDone,
            resolution: None,
        })
    }

    /// Forgets how an intent has ended, so that its next call is admitted. The reopening is
    /// recorded in the list of resolved calls.
    pub fn reopen(&self, reopen: &Reopen) -> Result<Reopened, GuardError> {
        let db = &self.transaction;
        let key = (reopen.scope.as_str(), reopen.intent.as_str());
        let sql =
            "SELECT 1 FROM main.epoch_call WHERE scope = ? AND intent = ? AND resolved IS NULL";
        if query_row(db, STEP, sql, key, |_| Ok(()))?.is_some() {
            return Ok(Reopened::StillOpen);
        }
        let done = intents::read(db, &reopen.scope, &reopen.intent, self.now_ms)?;
        let sql = "SELECT payload FROM main.epoch_failure
            WHERE scope = ?1 AND intent = ?2 AND outcome IS NOT NULL
                AND failed_at_ms > ?3 - (SELECT intent_age_ms FROM main.epoch_retention)";
        let failed = query_row(db, STEP, sql, (key.0, key.1, self.now_ms), |row| row.get(0))?;
        // Also look for a call whose doubt was resolved. The upstream may have stored its unclear
        // answer under that call's idempotency key, and would repeat the answer until the intent is
        // reopened.
        let sql = "SELECT payload FROM main.epoch_call WHERE scope = ? AND intent = ?";
        let resolved = query_row(db, STEP, sql, key, |row| row.get(0))?;
        let (state, payload) = match (done, failed.or(resolved)) {
            (Some(done), _) => ("done", done.payload),
            (None, Some(payload)) => ("failed", PayloadDigest(payload)),
            (None, None) => return Ok(Reopened::NotFound),
        };
        self.expire_intent(key)?;
        self.record_failure(key.0, key.1, payload, None)?;
        let sql = "UPDATE main.epoch_failure SET outcome = NULL, is_reopened = true
            WHERE scope = ? AND intent = ?";
        execute(db, STEP, sql, key)?;

        let sql =
            "INSERT INTO main.epoch_call (id, scope, incarnation, epoch, holder, intent, payload,
                summary, begun_at_ms, doubt_at_ms, resolved, resolved_by, resolved_at_ms, note)
            SELECT :id, scope, incarnation, epoch, coalesce(holder, ''), :intent, :payload,
                'reopen a ' || :state || ' intent', :now, :now, 'not_done', :by, :now, :note
            FROM main.epoch_fence WHERE scope = :scope";
        let params = named_params! {
            ":id": reopen.id.to_string(),
            ":scope": key.0,
            ":intent": key.1,
            ":payload": payload.0,
            ":state": state,
            ":now": self.now_ms,
            ":by": reopen.resolution.by,
            ":note": reopen.resolution.note,
        };
        execute(db, STEP, sql, params)?;
        Ok(Reopened::Now)
    }

    /// Returns a scope's intents that are done or have failed, the newest first.
    pub fn intents(&self, scope: &Scope, limit: u64) -> Result<Vec<EndedIntent>, GuardError> {
        // With one `min`, SQLite takes the other columns from the row that has the minimum.
        let sql = "SELECT json_object('intent', intent, 'state', min(state), 'at_ms', at_ms) FROM (
                SELECT intent, 'done' AS state, recorded_at_ms AS at_ms
                FROM main.epoch_intent WHERE scope = ?1
                UNION ALL
                SELECT intent, 'failed', max(failed_at_ms) FROM main.epoch_failure
                WHERE scope = ?1 AND intent <> '' AND outcome IS NOT NULL GROUP BY intent
            ) WHERE at_ms > ?2 - (SELECT intent_age_ms FROM main.epoch_retention)
            GROUP BY intent ORDER BY at_ms DESC, intent LIMIT ?3";
        let step = || GuardError::at("list the intents");
        let mut statement = self.transaction.prepare_cached(sql).map_err(step())?;
        let params = (scope.as_str(), self.now_ms, limit);
        let rows = statement.query_map(params, |row| row.get::<_, String>(0));
        let rows = rows.map_err(step())?;
        rows.map(|row| serde_json::from_str(&row.map_err(step())?).map_err(corrupt))
            .collect()
    }

    /// Returns the stored answer of a failed call that had the same request and may have had an
    /// effect. If that call had another addressee, the returned answer is empty. `digests` holds
    /// the request's own digest and its stored digest.
    pub(super) fn failure(
        &self,
        scope: &Scope,
        intent: &IntentId,
        digests: [PayloadDigest; 2],
    ) -> Result<Option<Vec<u8>>, GuardError> {
        let sql = "SELECT iif(payload IN (:own, :stored), outcome, x'') AS answer
            FROM main.epoch_failure
            WHERE scope = :scope AND intent = :intent AND outcome IS NOT NULL
                AND substr(payload, 1, length(:request)) = :request
                AND failed_at_ms > :now - (SELECT intent_age_ms FROM main.epoch_retention)
            ORDER BY length(answer) DESC";
        let params = named_params! {
            ":scope": scope.as_str(),
            ":intent": intent.as_str(),
            ":own": digests[0].0,
            ":stored": digests[1].0,
            ":request": &digests[0].0[..REQUEST_BYTES],
            ":now": self.now_ms,
        };
        query_row(&self.transaction, STEP, sql, params, |row| row.get(0))
    }

    /// Returns what has become of an intent's earlier calls. An expired failure counts until the
    /// sweep deletes it, because only the sweep checks whether a call still depends on it.
    pub fn past(
        &self,
        scope: &str,
        intent: &str,
        check: Option<&str>,
    ) -> Result<IntentPast, GuardError> {
        let sql = "SELECT coalesce(max(round), 0),
                max(is_reopened OR acted_revision IS NOT NULL) IS TRUE AND ?2 <> ''
                OR ?3 IS NOT NULL AND EXISTS (SELECT 1 FROM main.epoch_failure
                    WHERE scope = ?1 AND substr(check_request, 1, length(?3)) = ?3)
            FROM main.epoch_failure WHERE scope = ?1 AND intent = ?2";
        let params = (scope, intent, check);
        let past = query_row(&self.transaction, STEP, sql, params, |row| {
            let (round, may_have_acted) = row.try_into()?;
            Ok(IntentPast {
                round,
                may_have_acted,
            })
        })?;
        Ok(past.unwrap_or_default())
    }

    /// Deletes expired failures. The limit on their number is the same as for the intents in one
    /// sweep.
    pub(super) fn sweep_failures(&self) -> Result<(), GuardError> {
        let sql = "DELETE FROM main.epoch_failure NOT INDEXED WHERE rowid IN (
            SELECT rowid FROM main.epoch_failure f INDEXED BY epoch_failure_by_age
            WHERE failed_at_ms <= ?1 - (SELECT intent_age_ms FROM main.epoch_retention)
                AND NOT EXISTS (SELECT 1 FROM main.epoch_intent i
                    WHERE i.scope = f.scope AND i.intent = f.intent)
                AND NOT EXISTS (SELECT 1 FROM main.epoch_call c
                    WHERE c.scope = f.scope AND c.resolved IS NULL AND c.intent = f.intent)
            LIMIT 64)";
        execute(&self.transaction, STEP, sql, [self.now_ms]).map(drop)
    }

    /// Records a failure, which ends the intent's current round. If `outcome` is given, the call
    /// may have had an effect.
    fn record_failure(
        &self,
        scope: &str,
        intent: &str,
        payload: PayloadDigest,
        outcome: Option<&[u8]>,
    ) -> Result<(), GuardError> {
        let sql = "INSERT INTO main.epoch_failure
            SELECT scope, :intent, :payload, :round, :outcome,
                iif(:outcome IS NULL, NULL, revision), :now, false, NULL
            FROM main.epoch_fence WHERE scope = :scope
            ON CONFLICT DO UPDATE SET round = :round, outcome = :outcome, failed_at_ms = :now,
                acted_revision = coalesce(excluded.acted_revision, acted_revision)";
        let params = named_params! {
            ":scope": scope,
            ":intent": intent,
            ":payload": payload.0,
            ":round": self.past(scope, intent, None)?.round + 1,
            ":outcome": outcome,
            ":now": self.now_ms,
        };
        execute(&self.transaction, STEP, sql, params).map(drop)
    }

    /// Marks an intent as expired, for the next sweep to delete. A trigger prevents deleting a live
    /// intent directly.
    fn expire_intent(&self, key: (&str, &str)) -> Result<(), GuardError> {
        let sql = "UPDATE main.epoch_intent
            SET recorded_at_ms = -(SELECT intent_age_ms FROM main.epoch_retention)
            WHERE scope = ? AND intent = ?";
        execute(&self.transaction, STEP, sql, key).map(drop)
    }
}
