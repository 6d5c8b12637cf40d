//! The later commits of a call: renewals, resends, and its outcome.
//!
//! **Invariant:** a call that is done is closed in the same transaction that stores its intent and
//! raises the revision. In a gap between them, a retry would find neither an open call nor an
//! outcome, and be sent again.
//!
//! The fence is not compared here. A replaced holder's call must still get its outcome, because its
//! successor waits for that.

use epoch_core::{IntentId, Scope};
use rusqlite::named_params;
use uuid::Uuid;

use super::{LedgerBatch, corrupt};
use crate::ledger::{CALL_LEASE_MS, Finish, Finished, OUTCOME_BYTES_MAX, Outcome, Resend};
use crate::sqlite::statement::{execute, query_row};
use crate::sqlite::{GuardError, fence};

const FINISH_STEP: &str = "finish the call";

impl LedgerBatch<'_> {
    /// Keeps a call in flight for another [`CALL_LEASE_MS`].
    pub fn renew(&self, call: Uuid) -> Result<(), GuardError> {
        let sql = "UPDATE main.epoch_call SET doubt_at_ms = ?2
            WHERE id = ?1 AND cause IS NULL AND resolved IS NULL";
        let params = (call.to_string(), self.now_ms + CALL_LEASE_MS);
        execute(&self.transaction, "renew the call", sql, params).map(drop)
    }

    /// Returns whether the call may be sent again. If so, send it within [`CALL_LEASE_MS`].
    pub fn resend(&self, resend: &Resend) -> Result<bool, GuardError> {
        // If `:id = :new`, the request comes from the call's owner. The call's lease is then
        // renewed, unless the owner has reported the call as in doubt. Otherwise it is a takeover,
        // which needs a call in doubt with the same intent id, and puts it in flight again under
        // the new id.
        let sql = "UPDATE main.epoch_call SET id = :new, cause = iif(:id = :new, cause, NULL),
                doubt_at_ms = iif(:id = :new AND cause IS NOT NULL, doubt_at_ms, :now + :lease)
            WHERE id = :id AND resolved IS NULL AND payload = :payload AND check_request = :check
                AND begun_at_ms + :within > :now
                AND (:id = :new OR intent = :intent AND (cause IS NOT NULL OR doubt_at_ms <= :now))";
        let params = named_params! {
            ":id": resend.call.to_string(),
            ":new": resend.new_id.to_string(),
            ":intent": resend.intent.as_ref().map(IntentId::as_str),
            ":payload": resend.payload.0,
            ":check": resend.check,
            ":within": resend.within_ms,
            ":now": self.now_ms,
            ":lease": CALL_LEASE_MS,
        };
        Ok(execute(&self.transaction, "resend the call", sql, params)? > 0)
    }

    /// Stores an outcome. Returns `None` if the call has already ended, or if `finish` tries to
    /// resolve a doubt while the call is still in flight.
    pub fn finish(&self, finish: &Finish) -> Result<Option<Finished>, GuardError> {
        let db = &self.transaction;
        let id = &finish.call.to_string();
        let now_ms = self.now_ms;
        let is_done = matches!(finish.outcome, Outcome::Done(_));
        // A resolution applies only to a call in doubt. The owner's report applies to any open
        // call. If the owner reports "done" for a call that was resolved as "not done", the report
        // corrects that resolution, so that retries are replayed.
        let sql = "SELECT scope, revision, resolved IS NOT NULL
            FROM main.epoch_call JOIN main.epoch_fence USING (scope) WHERE id = ?1 AND CASE
                WHEN ?2 THEN resolved IS NULL AND (cause IS NOT NULL OR doubt_at_ms <= ?3)
                ELSE resolved IS NULL OR resolved = 'not_done' AND ?4 END";
        let params = (id, finish.resolution.is_some(), now_ms, is_done);
        let row: Option<(String, u64, bool)> =
            query_row(db, FINISH_STEP, sql, params, |row| row.try_into())?;
        let Some((scope, mut revision, corrected)) = row else {
            return Ok(None);
        };
        if let Outcome::Done(outcome) = &finish.outcome {
            let scope = Scope::parse(&scope).map_err(corrupt)?;
            let fits = outcome.len() <= OUTCOME_BYTES_MAX;
            revision += 1;
            // The intent may already have a row. If that row is from before the call, it is
            // replaced: it must have expired, or the call would have been a replay. A newer row is
            // kept unless it has expired. It comes from a retry that was sent after this call was
            // wrongly resolved as "not done".
            let sql = "INSERT INTO main.epoch_intent
                    (scope, intent, payload, outcome, revision, epoch, recorded_at_ms)
                SELECT scope, intent, payload, ?2, ?3, epoch, ?4 FROM main.epoch_call
                WHERE id = ?1 AND intent IS NOT NULL
                ON CONFLICT (scope, intent) DO UPDATE SET payload = excluded.payload, outcome = ?2,
                    revision = ?3, epoch = excluded.epoch, recorded_at_ms = ?4
                WHERE recorded_at_ms < (SELECT begun_at_ms FROM main.epoch_call WHERE id = ?1)
                    OR recorded_at_ms <= ?4 - (SELECT intent_age_ms FROM main.epoch_retention)";
            let params = (id, if fits { &outcome[..] } else { &[] }, revision, now_ms);
            execute(db, FINISH_STEP, sql, params)?;
            fence::set_revision(db, &scope, revision)?;
        }
        // If the outcome is in doubt, the call stays open. If a doubt was resolved, the call's row
        // stays as a record for operators. If the owner finishes a call that nobody has resolved,
        // the row is deleted.
        if let Outcome::InDoubt(cause) = &finish.outcome {
            let sql = "UPDATE main.epoch_call SET cause = ?2, doubt_at_ms = ?3 WHERE id = ?1";
            execute(db, FINISH_STEP, sql, (id, cause, now_ms))?;
        } else if let Some(resolution) = &finish.resolution {
            let sql = "UPDATE main.epoch_call SET resolved = iif(?2, 'done', 'not_done'),
                resolved_by = ?3, note = ?4, resolved_at_ms = ?5 WHERE id = ?1";
            let params = (id, is_done, &resolution.by, &resolution.note, now_ms);
            execute(db, FINISH_STEP, sql, params)?;
        } else if corrected {
            let sql = "UPDATE main.epoch_call SET resolved = 'done',
                note = note || ' (resolved as not done, but the upstream answered later)' WHERE id = ?";
            execute(db, FINISH_STEP, sql, [id])?;
        } else {
            execute(
                db,
                FINISH_STEP,
                "DELETE FROM main.epoch_call WHERE id = ?",
                [id],
            )?;
        }
        Ok(Some(Finished {
            revision,
            corrected,
        }))
    }
}
