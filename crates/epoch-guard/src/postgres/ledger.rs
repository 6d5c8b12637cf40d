//! The [ledger of effects](crate::ledger) in PostgreSQL. Each operation is one transaction.

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;
use uuid::Uuid;

use super::call::{self, SqlCall, to_hex};
use super::driver::Connection;
use super::error::GuardError;
use super::guard::PostgresGuard;
use crate::ledger::{
    Begun, CALL_LEASE_MS, CallRecord, Entry, Finish, Finished, Outcome, RefusalRecord,
};

#[derive(Deserialize)]
struct BegunRow {
    begun: Begun,
    #[serde(deserialize_with = "call::hex")]
    outcome: Option<Vec<u8>>,
}

/// These need a role that was given to `allow_gateway`.
impl PostgresGuard {
    /// Decides on a write or a barrier, raises the fence, and records an admitted call.
    ///
    /// # Errors
    /// The guard lacks a pin or [bundles](super::SqlRefusal::needs_bundles), or PostgreSQL fails.
    pub async fn begin_call(
        &self,
        connection: &mut impl Connection,
        entry: &Entry,
    ) -> Result<Begun, GuardError> {
        let call = entry.call.as_ref().map(|call| {
            let fields = json!({
                "id": call.id,
                "intent": call.intent,
                "payload_sha256": to_hex(&call.payload.0),
                "expected_revision": call.expected_revision,
                "proof": call.proof.map(|proof| to_hex(&proof.hash)),
                "proof_until_ms": call.proof.map(|proof| proof.until_ms),
                "summary": call.summary,
                "check": call.check,
                "lease_ms": CALL_LEASE_MS,
            });
            fields.to_string()
        });
        let select = "SELECT begun, begun #>> '{replay,outcome_hex}' AS outcome
            FROM epoch_guard.begin_call($1, $2, $3::jsonb, $4) begun";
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
                Ok(row.begun)
            }
            Err(GuardError::Refused { refusal, .. })
                if refusal.is_recordable() && !refusal.needs_bundles =>
            {
                Ok(Begun::Refused {
                    reason: refusal.reason,
                    message: format!("{}; {}", refusal.message, refusal.next_step),
                    intent_recorded: refusal.intent_recorded,
                })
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

    /// Stores an outcome. `None` if the call has ended before, or if a resolution finds it in flight.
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
            .text(finish.resolution.as_ref().map(|it| it.by.as_str()))
            .text(finish.resolution.as_ref().map(|it| it.note.as_str()));
        Ok(call.run(connection).await?.pop())
    }

    /// The calls in doubt, the oldest first. `all` adds those in flight and the resolved ones.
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

    /// Adds a refusal to the guard's table of them.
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
