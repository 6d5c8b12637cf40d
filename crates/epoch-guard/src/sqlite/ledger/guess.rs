//! Whether a call with a guessed intent is a retry. The PostgreSQL guard repeats this in SQL.
//!
//! A *guessed* intent id is derived from the payload, so equal requests have the same id.
//!
//! **Invariant:** within a grant, an equal request is a retry only until another write comes
//! between, unless it repeats the caller's own key. After "scale to 3" and "scale to 5", another
//! "scale to 3" must be sent. A replay would report a state that is gone.
//!
//! But a successor that runs the job again must get replays for all three. So the *occurrences* of
//! an intent are numbered, and each is stored as an intent of its own. A successor is given its
//! predecessor's occurrences in turn, until it writes something new.
//!
//! A call that has failed, but may have acted, counts as an intervening write. It does not count as
//! something new, because a successor repeats its predecessor's mistakes too. A call that the
//! predecessor tried without success and that the successor completes is not new either. Otherwise
//! the rest of the job would be sent again.
//!
//! | Grant | Requests | Occurrences | Result |
//! | --- | --- | --- | --- |
//! | first | A, A, B, A | A1, A1, B1, A2 | sent, replayed, sent, sent |
//! | successor | A, B, A, C, A | A1, B1, A2, C1, A3 | three replays, sent, sent |

use epoch_core::IntentId;
use rusqlite::named_params;

use super::{LedgerBatch, corrupt};
use crate::ledger::{Call, Entry, Matching};
use crate::sqlite::statement::{execute, query_row};
use crate::sqlite::{GuardError, intents};

const STEP: &str = "order the calls";

/// One use of a guessed intent.
pub(super) struct Occurrence {
    /// What all occurrences of the intent share: see [`Matching::stem`].
    stem: String,
    /// The occurrence's number, from 1.
    number: u64,
    caller_key: Option<IntentId>,
    /// The id under which this occurrence is stored.
    pub(super) intent: IntentId,
    /// Whether this occurrence was tried before, either by this grant or by a predecessor whose
    /// calls this grant is repeating.
    pub(super) was_tried: bool,
}

impl LedgerBatch<'_> {
    /// Finds which occurrence of a guessed intent the call is. Returns `None` if the intent is not
    /// guessed. `revision` is the scope's revision.
    pub(super) fn occurrence(
        &self,
        entry: &Entry,
        call: &Call,
        matching: &Matching,
        revision: u64,
    ) -> Result<Option<Occurrence>, GuardError> {
        let (Some(stem), Some(first_id)) = (matching.stem(call), &call.intent) else {
            return Ok(None);
        };
        let db = &self.transaction;
        let scope = entry.scope.as_str();
        let epoch = entry.certificate.epoch().get();

        // `last_writer` is the epoch of the last grant with a done call. `is_last_call` says that
        // the scope's last call, sent or replayed, had this same guessed intent.
        let sql = "SELECT iif(?2 > sender_revision, sender, earlier_writer), last_stem IS ?3
            FROM main.epoch_call_order WHERE scope = ?1";
        let order = query_row(db, STEP, sql, (scope, revision, &stem), |row| {
            row.try_into()
        })?;
        let (last_writer, is_last_call): (u64, bool) = order.unwrap_or_default();

        // `last_user` is the epoch of the last grant that has used this intent. It got the
        // occurrences from `first` to `latest`. `is_retry` says that the caller repeats its key, or
        // that `latest` is done and none of the calls since is done, failed or open.
        let sql = "SELECT epoch, first, latest, (caller_key = ?3) IS TRUE OR ?4 <= revision + 1
                AND EXISTS (SELECT 1 FROM main.epoch_intent i WHERE i.scope = ?1 AND i.revision = ?4
                    AND i.intent = iif(latest = 1, ?5, stem || '#' || latest))
                AND NOT EXISTS (SELECT 1 FROM main.epoch_call c WHERE c.scope = ?1 AND c.resolved IS NULL)
                AND NOT EXISTS (SELECT 1 FROM main.epoch_failure f WHERE f.scope = ?1 AND f.acted_revision = ?4)
            FROM main.epoch_guess WHERE scope = ?1 AND stem = ?2";
        let key = matching.caller_key.as_ref().map(IntentId::as_str);
        let params = (scope, &stem, key, revision, first_id.as_str());
        let known = query_row(db, STEP, sql, params, |row| row.try_into())?;
        let is_known = known.is_some();
        let (last_user, first, latest, is_retry): (u64, u64, u64, bool) =
            known.unwrap_or((0, 1, 1, false));

        let id_of = |number| match number {
            1 => Ok(first_id.clone()),
            _ => IntentId::parse(&format!("{stem}#{number}")).map_err(corrupt),
        };
        let is_done = |id: &IntentId| {
            intents::read(db, &entry.scope, id, self.now_ms).map(|record| record.is_some())
        };

        // The candidates are the occurrences from `number` to `last`. If one of them is not done,
        // the call gets the first such occurrence, and is sent. If all are done, the call gets the
        // last one, and is replayed.
        let (mut number, last) = if last_user == epoch && (is_last_call || is_retry) {
            // The call is a retry of the latest occurrence.
            (latest, latest)
        } else if last_writer == epoch || last_user < last_writer {
            // Another write has happened since the latest occurrence, so this call is not a retry.
            // That write came from this grant, or from a grant that never used the intent.
            (latest, u64::MAX)
        } else if last_user == epoch {
            // This grant is still repeating its predecessor's calls. That is so even if the
            // occurrence `latest` has just expired.
            let next = latest + 1;
            (
                if is_done(&id_of(next)?)? {
                    next
                } else {
                    latest
                },
                next,
            )
        } else {
            // This grant is a successor, and uses the intent for the first time. Treat the call as
            // a repeat of the first call that the predecessor made with this intent.
            (first, first)
        };
        loop {
            let intent = id_of(number)?;
            if number == last || !is_done(&intent)? {
                let caller_key = matching.caller_key.clone();
                let was_tried = is_known
                    && last_user >= last_writer
                    && (number <= latest || self.past(scope, intent.as_str(), None)?.round > 0);
                return Ok(Some(Occurrence {
                    stem,
                    number,
                    caller_key,
                    intent,
                    was_tried,
                }));
            }
            number += 1;
        }
    }

    /// Records that the grant sends a new call. At that point no older grant has an open call, so
    /// all later revisions belong to this grant.
    pub(super) fn record_sender(&self, entry: &Entry, revision: u64) -> Result<(), GuardError> {
        let sql = "INSERT INTO main.epoch_call_order (scope, sender, sender_revision)
            VALUES (?1, ?2, ?3) ON CONFLICT DO UPDATE SET sender = ?2, sender_revision = ?3,
                earlier_writer = iif(?3 > sender_revision, sender, earlier_writer)
            WHERE sender <> ?2";
        let params = (
            entry.scope.as_str(),
            entry.certificate.epoch().get(),
            revision,
        );
        execute(&self.transaction, STEP, sql, params).map(drop)
    }

    /// Records the grant's latest call, which is sent or replayed.
    pub(super) fn record_latest(
        &self,
        entry: &Entry,
        occurrence: Option<&Occurrence>,
        revision: u64,
    ) -> Result<(), GuardError> {
        let db = &self.transaction;
        let scope = entry.scope.as_str();
        let sql = "INSERT INTO main.epoch_call_order (scope, last_stem) VALUES (?1, ?2)
            ON CONFLICT DO UPDATE SET last_stem = ?2 WHERE last_stem IS NOT ?2";
        execute(
            db,
            STEP,
            sql,
            (scope, occurrence.map(|guessed| &guessed.stem)),
        )?;
        let Some(occurrence) = occurrence else {
            return Ok(());
        };
        let sql = "INSERT INTO main.epoch_guess
            VALUES (:scope, :stem, :epoch, :number, :number, :key, :revision)
            ON CONFLICT DO UPDATE SET first = iif(epoch = :epoch, first, :number),
                epoch = :epoch, latest = :number, caller_key = :key, revision = :revision";
        let params = named_params! {
            ":scope": scope,
            ":stem": occurrence.stem,
            ":epoch": entry.certificate.epoch().get(),
            ":number": occurrence.number,
            ":key": occurrence.caller_key.as_ref().map(IntentId::as_str),
            ":revision": revision,
        };
        execute(db, STEP, sql, params).map(drop)
    }
}
