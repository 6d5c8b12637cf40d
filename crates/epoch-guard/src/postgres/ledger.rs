//! The [ledger of effects](crate::ledger) in PostgreSQL. Each operation is one transaction.

use epoch_core::{IntentId, Scope};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;
use uuid::Uuid;

use super::call::{self, SqlCall, to_hex};
use super::driver::Connection;
use super::error::GuardError;
use super::guard::PostgresGuard;
use crate::ledger::{
    Begun, CALL_LEASE_MS, Call, CallRecord, EndedIntent, Entry, Failed, Finish, Finished,
    IntentPast, Matched, Matching, Outcome, RefusalRecord, Reopen, Reopened, Resend,
};

#[derive(Deserialize)]
struct BegunRow {
    begun: Begun,
    #[serde(deserialize_with = "call::hex")]
    outcome: Option<Vec<u8>>,
    round: Option<u64>,
    is_failure: Option<bool>,
    #[serde(deserialize_with = "call::hex")]
    first_outcome: Option<Vec<u8>>,
}

#[derive(Deserialize)]
struct ReopenedRow {
    reopened: Reopened,
}

/// Builds the argument `call` of the SQL function `begin_call`.
fn call_json(call: &Call, matching: &Matching) -> String {
    let fields = json!({
        "id": call.id,
        "intent": call.intent,
        "payload_sha256": to_hex(&call.payload.0),
        "addressed": to_hex(&matching.stored_digest(call.payload).0),
        "replays_failures": matching.replays_failures,
        "expected_revision": call.expected_revision,
        "proof": call.proof.map(|proof| to_hex(&proof.hash)),
        "proof_until_ms": call.proof.map(|proof| proof.until_ms),
        "summary": call.summary,
        "check": call.check,
        "lease_ms": CALL_LEASE_MS,
    });
    fields.to_string()
}

/// The ledger's operations. They need a role that was passed to the SQL function `allow_gateway`.
#[doc(hidden)]
impl PostgresGuard {
    /// Decides on a write or a barrier, raises the fence, and records an admitted call.
    ///
    /// # Errors
    /// The guard lacks a pin or [bundles](super::SqlRefusal::needs_bundles), or PostgreSQL fails.
    pub async fn begin_call(
        &self,
        connection: &mut impl Connection,
        entry: &Entry,
        matching: &Matching,
    ) -> Result<Matched, GuardError> {
        let call = entry.call.as_ref().map(|call| call_json(call, matching));
        // The answer to a barrier is the decision alone.
        let select = "SELECT begun, begun #>> '{replay,outcome_hex}' AS outcome,
                answer -> 'round' AS round, begun #> '{replay,is_failure}' AS is_failure,
                begun #>> '{refused,first_outcome_hex}' AS first_outcome
            FROM epoch_guard.begin_call($1, $2, $3::jsonb, $4) answer,
                coalesce(answer -> 'begun', answer) begun";
        let call = SqlCall::new(&self.schema, "begin the call", select)
            .text(&*entry.token)
            .text(entry.scope.as_str())
            .text(call.as_deref())
            .text(entry.confirmed.as_deref());
        match call.row::<BegunRow>(connection).await {
            Ok(mut row) => {
                if let Begun::Replay { outcome, .. } = &mut row.begun {
                    *outcome = row.outcome.unwrap_or_default();
                }
                Ok(Matched {
                    begun: row.begun,
                    round: row.round.unwrap_or_default(),
                    is_failure: row.is_failure.unwrap_or_default(),
                    first_outcome: row.first_outcome,
                })
            }
            Err(GuardError::Refused { refusal, .. })
                if refusal.is_recordable() && !refusal.needs_bundles =>
            {
                let begun = Begun::Refused {
                    reason: refusal.reason,
                    message: format!("{}; {}", refusal.message, refusal.next_step),
                    intent_recorded: refusal.intent_recorded,
                };
                Ok(begun.into())
            }
            Err(error) => Err(error),
        }
    }

    /// Keeps a call in flight for another [`CALL_LEASE_MS`].
    pub async fn renew_call(
        &self,
        connection: &mut impl Connection,
        call: Uuid,
    ) -> Result<(), GuardError> {
        let select = "SELECT FROM epoch_guard.renew_call($1::uuid, $2::bigint)";
        let call = SqlCall::new(&self.schema, "renew the call", select)
            .text(&*call.to_string())
            .number(Some(CALL_LEASE_MS));
        call.run::<IgnoredAny>(connection).await.map(drop)
    }

    /// Returns whether the call may be sent again. If so, send it within [`CALL_LEASE_MS`].
    pub async fn resend_call(
        &self,
        connection: &mut impl Connection,
        resend: &Resend,
    ) -> Result<bool, GuardError> {
        let select =
            "SELECT FROM epoch_guard.resend_call($1::uuid, $2::uuid, $3, decode($4, 'hex'),
            $5, $6::bigint, $7::bigint) is_allowed WHERE is_allowed";
        let call = SqlCall::new(&self.schema, "resend the call", select)
            .text(&*resend.call.to_string())
            .text(&*resend.new_id.to_string())
            .text(resend.intent.as_ref().map(IntentId::as_str))
            .bytes(Some(&resend.payload.0))
            .text(resend.check.as_str())
            .number(Some(resend.within_ms))
            .number(Some(CALL_LEASE_MS));
        Ok(!call.run::<IgnoredAny>(connection).await?.is_empty())
    }

    /// Commits a test write, which fails if recording a call would fail.
    pub async fn probe_ledger(&self, connection: &mut impl Connection) -> Result<(), GuardError> {
        let select = "SELECT FROM epoch_guard.probe_ledger()";
        let call = SqlCall::new(&self.schema, "probe the ledger", select);
        call.run::<IgnoredAny>(connection).await.map(drop)
    }

    /// Stores an outcome. Returns `None` if the call has already ended, or if `finish` tries to
    /// resolve a doubt while the call is still in flight.
    pub async fn finish_call(
        &self,
        connection: &mut impl Connection,
        finish: &Finish,
    ) -> Result<Option<Finished>, GuardError> {
        let (outcome, cause) = match &finish.outcome {
            Outcome::Done(outcome) => (Some(&outcome[..]), None),
            Outcome::NotDone => (None, None),
            Outcome::InDoubt(cause) => (None, Some(cause.as_str())),
        };
        let select =
            "SELECT * FROM epoch_guard.finish_call($1::uuid, decode($2, 'hex'), $3, $4, $5)";
        let call = SqlCall::new(&self.schema, "finish the call", select)
            .text(&*finish.call.to_string())
            .bytes(outcome)
            .text(cause)
            .text(
                finish
                    .resolution
                    .as_ref()
                    .map(|resolution| resolution.by.as_str()),
            )
            .text(
                finish
                    .resolution
                    .as_ref()
                    .map(|resolution| resolution.note.as_str()),
            );
        Ok(call.run(connection).await?.pop())
    }

    /// Ends a call as failed. Returns `None` if the call has already ended.
    pub async fn fail_call(
        &self,
        connection: &mut impl Connection,
        failed: &Failed,
    ) -> Result<Option<Finished>, GuardError> {
        let select = "SELECT * FROM epoch_guard.fail_call($1::uuid, decode($2, 'hex'))";
        let call = SqlCall::new(&self.schema, "end the call as failed", select)
            .text(&*failed.call.to_string())
            .bytes(failed.outcome.as_deref());
        Ok(call.run(connection).await?.pop())
    }

    /// Forgets how an intent has ended, so that its next call is admitted. The reopening is
    /// recorded in the list of resolved calls.
    pub async fn reopen_intent(
        &self,
        connection: &mut impl Connection,
        reopen: &Reopen,
    ) -> Result<Reopened, GuardError> {
        let select = "SELECT epoch_guard.reopen_intent($1, $2, $3::uuid, $4, $5) AS reopened";
        let call = SqlCall::new(&self.schema, "reopen the intent", select)
            .text(reopen.scope.as_str())
            .text(reopen.intent.as_str())
            .text(&*reopen.id.to_string())
            .text(reopen.resolution.by.as_str())
            .text(reopen.resolution.note.as_str());
        Ok(call.row::<ReopenedRow>(connection).await?.reopened)
    }

    /// Returns a scope's intents that are done or have failed, the newest first.
    pub async fn ended_intents(
        &self,
        connection: &mut impl Connection,
        scope: &Scope,
        limit: u64,
    ) -> Result<Vec<EndedIntent>, GuardError> {
        let select = "SELECT * FROM epoch_guard.ended_intents($1, $2::bigint)";
        let call = SqlCall::new(&self.schema, "list the intents", select)
            .text(scope.as_str())
            .number(Some(limit));
        call.run(connection).await
    }

    /// Returns what has become of an intent's earlier calls.
    pub async fn intent_past(
        &self,
        connection: &mut impl Connection,
        scope: &str,
        intent: &str,
        check: Option<&str>,
    ) -> Result<IntentPast, GuardError> {
        let select = "SELECT * FROM epoch_guard.intent_past($1, $2, $3)";
        let call = SqlCall::new(&self.schema, "read the intent's past", select);
        call.text(scope)
            .text(intent)
            .text(check)
            .row(connection)
            .await
    }

    /// Returns the calls in doubt, the oldest first. If `all` is true, it also returns the calls in
    /// flight and the resolved calls.
    pub async fn calls(
        &self,
        connection: &mut impl Connection,
        all: bool,
    ) -> Result<Vec<CallRecord>, GuardError> {
        let select = "SELECT * FROM epoch_guard.calls
            WHERE $1 IS NULL OR resolved IS NULL AND state = $1 ORDER BY id";
        let call = SqlCall::new(&self.schema, "list the calls", select);
        let call = call.text((!all).then_some("in_doubt"));
        call.run(connection).await
    }

    /// Adds a refusal to the guard's table of refusals.
    pub async fn record_call_refusal(
        &self,
        connection: &mut impl Connection,
        refusal: &RefusalRecord,
    ) -> Result<(), GuardError> {
        let select = "SELECT FROM epoch_guard.record_refusal($1::jsonb)";
        let call = SqlCall::new(&self.schema, "record the refusal", select)
            .text(&*json!(refusal).to_string());
        call.run::<IgnoredAny>(connection).await.map(drop)
    }
}
