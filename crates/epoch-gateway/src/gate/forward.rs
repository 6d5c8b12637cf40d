//! Forwards an admitted call, and stores its outcome.
//!
//! **Invariant:** a call is closed only by evidence: the upstream's answer, or the certainty that
//! nothing was sent. A time-out or a lost connection puts it in doubt, where it stays open. If a
//! time-out counted as "not done", a retry or a successor would be admitted while the upstream may
//! still act.
//!
//! The call's lease only distinguishes "in flight" from "in doubt". Both block a successor, so a
//! failed renewal or a dead gateway delays writes, and never reorders them.
//!
//! The outcome is committed before the caller gets its reply, so that a retry finds it. If that
//! commit fails, the caller still gets the answer, without a revision, and the call stays open
//! while the commit is retried.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use epoch_core::{Reason, error_chain};
use epoch_guard::ledger::{CALL_LEASE_MS, Failed, Finish, Outcome};
use metrics::{counter, histogram};
use tokio::time::{sleep, timeout};
use uuid::Uuid;

use super::caller::Caller;
use super::{Action, Ending, Failure, Gate, Passed, Sent};
use crate::clock::uptime;
use crate::ledger::error::LedgerError;
use crate::refusal::{Refusal, Result};

/// How often a call's lease is renewed. Several renewals can fail before the lease ends.
const RENEW_EVERY: Duration = Duration::from_millis(CALL_LEASE_MS / 5);
/// How long the gateway keeps waiting for the answer to a call that has timed out, unless the rule
/// sets `idempotent_for`. This time also bounds how long `withdraw` looks for a call whose commit
/// was not confirmed.
const LINGER: Duration = Duration::from_secs(300);

impl Gate {
    /// Keeps the call in flight while `sending` runs, and records its outcome. After the time-out,
    /// the call is in doubt, but `sending` goes on and can still resolve the doubt.
    pub(super) async fn forward<A>(
        self: &Arc<Self>,
        action: &Action,
        call: Uuid,
        sending: impl Future<Output = Sent<A>>,
        caller: Caller<A>,
    ) {
        let started = uptime();
        let mut sending = pin!(sending);
        let in_time = tokio::select! {
            biased;
            sent = &mut sending => Some(sent),
            _ = timeout(action.timeout, self.keep_in_flight(call)) => None,
        };
        histogram!("epoch_gateway_upstream_seconds").record(uptime() - started);
        if let Some(sent) = in_time {
            let result = self.record_outcome(call, sent).await;
            caller.reply(result);
            return;
        }
        let answer = if action.idempotent_for.is_some() {
            "final answer"
        } else {
            "answer"
        };
        let cause = format!("the upstream gave no {answer} within {:?}", action.timeout);
        let in_doubt = self.record_outcome(call, Err(Failure::Lost(cause))).await;
        caller.reply(in_doubt);

        // Keep waiting for the answer, although the caller has stopped waiting. If the answer
        // arrives, no operator has to resolve the doubt.
        let linger = action.idempotent_for.unwrap_or(LINGER);
        if let Ok(late) = timeout(linger, sending).await {
            drop(self.record_outcome(call, late).await);
        }
    }

    /// Renews the call's lease until this future is dropped.
    async fn keep_in_flight(&self, call: Uuid) {
        loop {
            sleep(RENEW_EVERY).await;
            if let Err(error) = self.ledger.renew(call).await {
                let error = error_chain(&error);
                tracing::warn!(%call, "the call cannot be renewed: {error}");
            }
        }
    }

    /// Commits the outcome, and returns what the caller gets.
    async fn record_outcome<A>(self: &Arc<Self>, call: Uuid, sent: Sent<A>) -> Result<Passed<A>> {
        let (answer, ending) = match sent {
            Ok((answer, ending)) => (Ok(answer), ending),
            Err(Failure::NotSent(cause)) => {
                tracing::warn!(%call, cause, "a call was not forwarded");
                (Err(Refusal::not_forwarded(cause)), Ending::NotDone)
            }
            Err(Failure::Lost(cause)) => {
                let state = format!("may have taken effect: {cause}");
                let refusal = Refusal::open_call(Reason::CallInDoubt, call, state);
                (Err(refusal), Ending::InDoubt(cause))
            }
        };
        let result = match &ending {
            Ending::Done(_) => "done",
            Ending::Failed(_) => "failed",
            Ending::Rejected | Ending::NotDone => "not_done",
            Ending::InDoubt(cause) => {
                tracing::warn!(%call, cause, "a call is in doubt");
                "in_doubt"
            }
        };
        counter!("epoch_gateway_writes_total", "result" => result).increment(1);
        let effect = ending.effect();
        let finished = self.finish(call, ending.clone()).await;
        let revision = finished.unwrap_or_else(|error| {
            let error = error_chain(&error);
            tracing::error!(
                %call, result,
                "the outcome is not stored yet: {error}"
            );
            self.finish_later(call, ending);
            None
        });
        Ok(Passed::Answered {
            answer: answer?,
            revision,
            effect,
        })
    }

    /// Stores an outcome, and returns the scope's revision. `None` if the ledger has no such open
    /// call: it was resolved, taken over, or never committed.
    async fn finish(&self, call: Uuid, ending: Ending) -> Result<Option<u64>, LedgerError> {
        let finish = |outcome| {
            self.ledger.finish(Finish {
                call,
                outcome,
                resolution: None,
            })
        };
        let fail = |outcome| self.ledger.fail(Failed { call, outcome });
        let finished = match ending {
            Ending::Done(answer) => finish(Outcome::Done(answer)).await?,
            Ending::Failed(answer) => fail(Some(answer)).await?,
            Ending::Rejected => fail(None).await?,
            Ending::NotDone => finish(Outcome::NotDone).await?,
            Ending::InDoubt(cause) => finish(Outcome::InDoubt(cause)).await?,
        };
        if finished.is_some_and(|finished| finished.corrected) {
            tracing::error!(
                %call,
                "a call took effect after it was resolved as not done"
            );
        }
        Ok(finished.map(|finished| finished.revision))
    }

    /// Retries the commit of an outcome in the background. Until that succeeds the call stays open,
    /// and falls into doubt when its lease expires.
    fn finish_later(self: &Arc<Self>, call: Uuid, ending: Ending) {
        let gate = Arc::clone(self);
        self.unstored.spawn(async move {
            while gate.finish(call, ending.clone()).await.is_err() {
                sleep(RENEW_EVERY).await;
            }
        });
    }

    /// Closes a call that was never sent, because the ledger did not confirm the `begin` that
    /// records it. That `begin` may still commit and become visible later, as when PostgreSQL waits
    /// for a standby.
    pub(super) fn withdraw(self: &Arc<Self>, call: Uuid) {
        let gate = Arc::clone(self);
        let mut delays_drain = Some(self.unstored.token());
        tokio::spawn(async move {
            let mut pause = RENEW_EVERY;
            while pause < LINGER {
                match gate.finish(call, Ending::NotDone).await {
                    Ok(Some(_)) => return,
                    Ok(None) => {
                        // The ledger answers and has no such call, so it was probably never
                        // committed. Keep looking, but let a shutdown go ahead.
                        drop(delays_drain.take());
                        pause *= 2;
                    }
                    Err(error) => {
                        let error = error_chain(&error);
                        tracing::debug!(
                            %call,
                            "the call is not withdrawn yet: {error}"
                        );
                    }
                }
                sleep(pause).await;
            }
        });
    }
}
