//! The first commit of a call: the decision. The PostgreSQL guard repeats it in SQL.
//!
//! **Invariant:** comparing the epoch, raising the fence, looking for open calls and recording the
//! new call are one transaction. So a predecessor's call either is recorded before the fence rises,
//! and blocks the successor, or comes after it, and is refused. With a gap between the steps, it
//! could be neither.
//!
//! The order of the steps matters:
//!
//! 1. A grant at or below the floor of forgotten scopes is refused. A grant that a restored file
//!    may wrongly consider current must be confirmed (`cutoff.rs`).
//! 2. The fence rises, even if the call is then blocked or refused. Otherwise a busy predecessor
//!    could keep its successor waiting for ever.
//! 3. [`decide`] refuses, replays or admits, as in every guard. A replay sends nothing, so no open
//!    call blocks it.
//! 4. An admitted call gets a replay after all, if an equal one has failed (`failure.rs`).
//! 5. An admitted call is recorded, unless an open call blocks it.

use epoch_core::{
    Advance, Fence, Intent, IntentId, ProofError, ProposedWrite, Reason, Refusal, Verdict, decide,
    decide_advance,
};
use rusqlite::{named_params, params};

use super::{LedgerBatch, corrupt};
use crate::ledger::{Begun, CALL_LEASE_MS, Call, Entry, Matched, Matching, REQUEST_BYTES};
use crate::sqlite::statement::{execute, query_row};
use crate::sqlite::{GuardError, cluster, fence, intents};

/// A used proof is kept this long after it has expired, in case the clock steps back.
const PROOF_KEPT_MS: u64 = 60_000;
const OTHER_ADDRESSEE: &str = "this request was made before under this intent id, but to another \
    upstream or with other credentials; if it is another action, give it another intent id; if it \
    is the same one, do not repeat it, and have the gateway's operator set `party` or `upstream_name`";

/// The state of a scope when a request to the ledger arrived.
#[derive(Clone, Copy)]
struct Found<'a> {
    fence: Option<&'a Fence>,
    revision: u64,
    /// Whether this request has raised the fence since it arrived.
    raised: bool,
}

impl LedgerBatch<'_> {
    /// Decides on a write or a barrier, raises the fence, and records an admitted call.
    pub fn begin(&mut self, entry: &Entry, matching: &Matching) -> Result<Matched, GuardError> {
        let without_intent = |begun| Ok(Matched::from(begun));
        let db = &self.transaction;
        let scope = &entry.scope;
        let certificate = &*entry.certificate;
        self.entries += 1;
        if let Some(refusal) = cluster::first_refusal(db, scope, certificate)? {
            return without_intent(refused(&refusal));
        }
        let row = fence::read(db, scope)?;
        let fence = row.as_ref().map(|row| &row.fence);
        let revision = row.as_ref().map_or(0, |row| row.revision);
        let advance = decide_advance(scope, fence, certificate);
        if !matches!(advance, Advance::Refuse(_))
            && let Some(unconfirmed) = self.cutoff.challenge(entry)
        {
            return without_intent(unconfirmed);
        }
        let raised = matches!(advance, Advance::Raise(_));
        #[cfg(feature = "planted-bugs")]
        let raised =
            raised && !(row.is_some() && epoch_lab::planted::Bug::FenceNotRaised.is_planted());
        if raised {
            fence::raise(db, scope, certificate.fence(), self.now_ms)?;
        }
        let Some(call) = &entry.call else {
            if let Advance::Refuse(refusal) = &advance {
                return without_intent(refused(refusal));
            }
            let blocked = self.blocked(entry, None, raised)?;
            return without_intent(blocked.unwrap_or(Begun::Barrier { raised, revision }));
        };
        let found = Found {
            fence,
            revision,
            raised,
        };
        let mut matched = self.decide_call(entry, call, matching, found)?;
        if matched.begun == Begun::InFlight {
            self.insert(entry, call, matching)?;
        }
        if let Some(intent) = &call.intent {
            matched.round = self.past(scope.as_str(), intent.as_str(), None)?.round;
        }
        Ok(matched)
    }

    /// Decides on a call. It claims the proof, but does not record the call.
    fn decide_call(
        &self,
        entry: &Entry,
        call: &Call,
        matching: &Matching,
        found: Found<'_>,
    ) -> Result<Matched, GuardError> {
        if !self.claim_proof(call)? {
            return Ok(Matched::from(Begun::Refused {
                reason: Reason::CertificateInvalid,
                message: ProofError::Replayed.to_string(),
                intent_recorded: false,
            }));
        }
        let scope = &entry.scope;
        let recorded = call
            .intent
            .as_ref()
            .map(|id| intents::read(&self.transaction, scope, id, self.now_ms));
        let recorded = recorded.transpose()?.flatten();
        let stored = recorded.as_ref().map(|record| record.payload);
        let is_same_request =
            stored.is_some_and(|stored| stored.0.starts_with(&call.payload.0[..REQUEST_BYTES]));
        // An intent that was stored without an addressee matches any addressee.
        let payload = match stored == Some(call.payload) {
            true => call.payload,
            false => matching.stored_digest(call.payload),
        };
        let intent = call.intent.clone().map(|id| Intent { id, payload });
        let proposed = ProposedWrite {
            scope,
            fence: found.fence,
            certificate: &entry.certificate,
            intent: intent.as_ref(),
            recorded: recorded.as_ref(),
            expected_revision: call.expected_revision,
            revision: found.revision,
        };
        match decide(&proposed).verdict {
            Verdict::Refuse(Refusal::IntentReused) => Ok(Matched {
                first_outcome: recorded.as_ref().map(|record| record.outcome.clone()),
                ..Matched::from(reused(is_same_request))
            }),
            Verdict::Refuse(refusal) => Ok(refused(&refusal).into()),
            Verdict::Replay(record) => Ok(Matched::from(Begun::Replay {
                outcome: record.outcome.clone(),
                revision: record.revision,
            })),
            Verdict::Admit => self.decide_unused(entry, call, matching, found),
        }
    }

    /// Decides on a call whose intent is not recorded as done. An earlier call of that intent may
    /// still have had an effect, if it has failed or is open.
    fn decide_unused(
        &self,
        entry: &Entry,
        call: &Call,
        matching: &Matching,
        found: Found<'_>,
    ) -> Result<Matched, GuardError> {
        let digests = [call.payload, matching.stored_digest(call.payload)];
        if let Some(intent) = call.intent.as_ref().filter(|_| matching.replays_failures)
            && let Some(outcome) = self.failure(&entry.scope, intent, digests)?
        {
            let revision = found.revision;
            return Ok(Matched {
                is_failure: true,
                ..Matched::from(Begun::Replay { outcome, revision })
            });
        }
        let blocked = self.blocked(entry, Some(call), found.raised)?;
        Ok(blocked.unwrap_or(Begun::InFlight).into())
    }

    /// Looks for an open call that the entry must not overtake or repeat. One blocks it if:
    ///
    /// - `is_earlier`: the open call belongs to another grant. This entry has passed the fence, so
    ///   that grant is earlier.
    /// - `is_same`: it has the same intent id. The same request under another id counts if the open
    ///   call is in doubt, because callers invent new ids for their retries. If the entry has no
    ///   intent id, the same request in flight counts too, because proxies and SDKs retry unasked.
    /// - `has_revision`: the entry expects a revision, which any open call may still raise.
    ///
    /// Other calls of one grant run side by side. If a call in flight has the same intent id but a
    /// different request, the entry is not a repeat, and waits. The id becomes free again if the
    /// call in flight fails.
    fn blocked(
        &self,
        entry: &Entry,
        call: Option<&Call>,
        raised: bool,
    ) -> Result<Option<Begun>, GuardError> {
        let sql = "SELECT id, in_doubt,
            is_same AND NOT is_earlier AND (is_same_request OR in_doubt) AS is_repeat FROM (
            SELECT *, (incarnation, epoch) <> (:incarnation, :epoch) AS is_earlier,
                (intent = :intent OR (in_doubt OR :intent IS NULL) AND is_same_request)
                    IS TRUE AS is_same
            FROM (SELECT *, cause IS NOT NULL OR doubt_at_ms <= :now AS in_doubt,
                    substr(payload, 1, length(:request)) = :request AS is_same_request
                FROM main.epoch_call WHERE scope = :scope AND resolved IS NULL)
        ) WHERE is_earlier OR is_same OR :has_revision ORDER BY is_same DESC, in_doubt DESC LIMIT 1";
        let params = named_params! {
            ":scope": entry.scope.as_str(),
            ":incarnation": entry.certificate.incarnation().to_string(),
            ":epoch": entry.certificate.epoch().get(),
            ":intent": call.and_then(|call| call.intent.as_ref()).map(IntentId::as_str),
            ":request": call.map(|call| &call.payload.0[..REQUEST_BYTES]),
            ":has_revision": call.is_some_and(|call| call.expected_revision.is_some()),
            ":now": self.now_ms,
        };
        let step = "read the open calls";
        let row: Option<(String, bool, bool)> =
            query_row(&self.transaction, step, sql, params, |row| row.try_into())?;
        let Some((id, in_doubt, is_repeat)) = row else {
            return Ok(None);
        };
        Ok(Some(Begun::Blocked {
            call: id.parse().map_err(corrupt)?,
            in_doubt,
            is_repeat,
            raised,
        }))
    }

    /// Records the call as in flight, and starts its lease.
    fn insert(&self, entry: &Entry, call: &Call, matching: &Matching) -> Result<usize, GuardError> {
        let sql = "INSERT INTO main.epoch_call (id, scope, incarnation, epoch, holder, intent, payload,
            summary, check_request, begun_at_ms, doubt_at_ms) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)";
        let params = params![
            call.id.to_string(),
            entry.scope.as_str(),
            entry.certificate.incarnation().to_string(),
            entry.certificate.epoch().get(),
            entry.certificate.grant().map(|grant| grant.holder.as_str()),
            call.intent.as_ref().map(IntentId::as_str),
            matching.stored_digest(call.payload).0,
            call.summary,
            call.check,
            self.now_ms,
            self.now_ms + CALL_LEASE_MS,
        ];
        execute(&self.transaction, "record the call", sql, params)
    }

    /// Reserves the call's proof of possession for this call. Returns false if another call has
    /// used the proof. The same call may claim the proof again, because a blocked call repeats its
    /// `begin`.
    fn claim_proof(&self, call: &Call) -> Result<bool, GuardError> {
        let Some(proof) = call.proof else {
            return Ok(true);
        };
        let db = &self.transaction;
        let step = "record the proof";
        let sql = "DELETE FROM main.epoch_used_proof WHERE until_ms < ?";
        execute(db, step, sql, [self.now_ms.saturating_sub(PROOF_KEPT_MS)])?;
        let sql = "INSERT INTO main.epoch_used_proof VALUES (?1, ?2, ?3)
            ON CONFLICT DO UPDATE SET call = ?3 WHERE call = ?3";
        let params = (proof.until_ms, proof.hash, call.id.to_string());
        Ok(execute(db, step, sql, params)? > 0)
    }
}

/// Builds the refusal for a call whose intent id was already used, either with another request or
/// for another addressee.
fn reused(is_same_request: bool) -> Begun {
    if !is_same_request {
        return refused(&Refusal::IntentReused);
    }
    Begun::Refused {
        reason: Reason::IntentReused,
        message: OTHER_ADDRESSEE.to_owned(),
        intent_recorded: false,
    }
}

fn refused(refusal: &Refusal) -> Begun {
    Begun::Refused {
        reason: refusal.reason(),
        message: refusal.to_string(),
        intent_recorded: matches!(refusal, Refusal::Superseded { intent_recorded, .. } if *intent_recorded),
    }
}
