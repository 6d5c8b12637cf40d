//! Settles a doubt by sending the call again, where the upstream honours idempotency keys.
//!
//! **Invariants:**
//!
//! - Before each further try, the ledger confirms that the call is still open, and young enough for
//!   the upstream to remember its key. Otherwise the try could follow a successor's barrier, or
//!   take effect a second time.
//! - Once a try may have acted, only the result for its idempotency key closes the call. A later
//!   429 or 401 says nothing about the earlier try, and "not done" would hide its effect.
//!
//! The ledger stores no requests. So if a gateway dies, only a caller's retry can supply the
//! request again. That retry *takes over* the call in doubt under a new call id, which voids any
//! late report of the first gateway.

use std::sync::Arc;
use std::time::Duration;

use epoch_core::error_chain;
use epoch_guard::ledger::Resend;
use epoch_proto::duration::ceil_ms;
use tokio::time::{sleep, timeout};
use uuid::Uuid;

use super::admission::Admission;
use super::caller::Caller;
use super::{Action, Ending, Failure, Gate, Passed, Permit, Sent};
use crate::ledger::error::LedgerError;
use crate::refusal::Result;

/// A marker that the ledger stores in place of a call's check. It says that every try of the call
/// carries the same idempotency key. The ledger allows a call to be sent again only if it has this
/// marker.
pub(crate) const SETTLED_BY_RESENDING: &str = r#"{"resend":2}"#;
/// The same marker in a call that was stored in format 4, whose idempotency key was chosen
/// differently. A call in doubt never expires, so a ledger can still hold one.
pub(crate) const SETTLED_BY_RESENDING_4: &str = r#"{"resend":1}"#;

/// The pauses between tries double between these bounds.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(15);

impl Gate {
    /// Like [`pass`](Self::pass), but runs `send` until the outcome is known. `send` must derive the
    /// upstream's idempotency key from the permit.
    pub(crate) async fn pass_idempotent<A, F>(
        self: Arc<Self>,
        action: Action,
        send: impl Fn(Permit) -> F + Clone + Send + Sync + 'static,
    ) -> Result<Passed<A>>
    where
        A: Send + 'static,
        F: Future<Output = Sent<A>> + Send + 'static,
    {
        let action = Arc::new(action);
        let work = async move |gate: Arc<Self>, caller: Caller<A>| {
            let result = loop {
                let (permit, is_takeover) = match gate.admit(&action, || caller.has_left()).await {
                    Ok(Admission::Forward(permit)) => (permit, false),
                    Ok(Admission::TakeOver(permit)) => (permit, true),
                    Ok(Admission::Settled(passed)) => break Ok(passed),
                    Err(refusal) => break Err(refusal),
                };
                let action = Arc::clone(&action);
                let send = send.clone();
                // Run this in a second task, because `forward` replies at its time-out and then
                // keeps running.
                let settling = gate.detached(async move |gate: Arc<Self>, waiter| {
                    let call = permit.call;
                    let sending = Box::pin(gate.settle(&action, permit, is_takeover, send));
                    gate.forward(&action, call, sending, waiter).await;
                });
                let result = settling.await;
                // A takeover only settles the earlier call. Loop, so that the ledger decides
                // whether this action is a retry of that call.
                if !is_takeover || result.is_err() || caller.has_left() {
                    break result;
                }
            };
            caller.reply(result);
        };
        self.detached(work).await
    }

    /// Takes over a call in doubt, if it is an earlier try of this action.
    pub(super) async fn take_over(
        &self,
        action: &Action,
        call: Uuid,
        mut permit: Permit,
    ) -> Result<Option<Permit>, LedgerError> {
        permit.call = Uuid::now_v7();
        let mut is_taken = self.may_resend(action, call, &permit).await?;
        if !is_taken {
            permit.is_of_format_4 = true;
            is_taken = self.may_resend(action, call, &permit).await?;
        }
        if is_taken {
            tracing::info!(%call, new_id = %permit.call, "a retry takes over a call in doubt");
        }
        Ok(is_taken.then_some(permit))
    }

    /// Asks the ledger whether the open `call` may be sent again, under the id in `permit`.
    async fn may_resend(
        &self,
        action: &Action,
        call: Uuid,
        permit: &Permit,
    ) -> Result<bool, LedgerError> {
        let (Some(own), Some(kept_for)) = (&action.call, action.idempotent_for) else {
            return Ok(false);
        };
        let mark = match permit.is_of_format_4 {
            true => SETTLED_BY_RESENDING_4,
            false => SETTLED_BY_RESENDING,
        };
        let resend = Resend {
            call,
            new_id: permit.call,
            intent: permit.intent.clone().map(|(_, intent)| intent),
            payload: action.matching.stored_digest(own.payload),
            check: mark.to_owned(),
            // The upstream must still know the key when the request arrives.
            within_ms: ceil_ms(kept_for.saturating_sub(action.timeout)),
        };
        self.ledger.resend(resend).await
    }

    /// Sends the call until its outcome is known, or the ledger allows no further try.
    async fn settle<A, F: Future<Output = Sent<A>>>(
        &self,
        action: &Action,
        mut permit: Permit,
        mut may_have_acted: bool,
        send: impl Fn(Permit) -> F,
    ) -> Sent<A> {
        let call = permit.call;
        let first = permit.again();
        let mut pause = PAUSE_MIN;
        loop {
            permit.is_repetition = may_have_acted;
            let sent = timeout(action.timeout, send(permit))
                .await
                .unwrap_or_else(|_elapsed| {
                    let cause = format!("the upstream gave no answer within {:?}", action.timeout);
                    Err(Failure::Lost(cause))
                });
            let cause = match sent {
                Ok((_, Ending::Done(_) | Ending::Failed(_))) => return sent,
                Ok((_, Ending::Rejected | Ending::NotDone)) | Err(Failure::NotSent(_))
                    if !may_have_acted =>
                {
                    return sent;
                }
                Ok((_answer, Ending::Rejected | Ending::NotDone)) => {
                    "the upstream has refused its repetition".to_owned()
                }
                Ok((_answer, Ending::InDoubt(cause))) => cause,
                Err(failure) => failure.to_string(),
            };
            may_have_acted = true;
            tracing::info!(%call, cause, "a call will be sent again");
            permit = loop {
                sleep(pause).await;
                pause = PAUSE_MAX.min(pause * 2);
                let permit = first.again();
                match self.may_resend(action, call, &permit).await {
                    Ok(true) => break permit,
                    Ok(false) => return Err(Failure::Lost(cause)),
                    Err(error) => {
                        let error = error_chain(&error);
                        tracing::warn!(%call, "the call cannot be sent again yet: {error}");
                    }
                }
            };
        }
    }
}
