//! Admission: gets the ledger's decision on an action, and waits while an open call is in its way.
//!
//! **Invariant:** a [`Permit`] leaves this file only after the ledger has confirmed the commit that
//! records its call. On any error, nothing is sent. A call that was sent without that record would
//! be invisible to other gateways and after a crash, so a successor could overtake it.
//!
//! Two of the ledger's answers are not final, and lead to another `begin`:
//!
//! - **Blocked:** an earlier call is open. The fence is raised all the same, so the predecessor can
//!   start nothing new while this action waits.
//! - **Unconfirmed:** the ledger may have been restored from a backup, and so lack a successor's
//!   fence. The gateway asks the cluster whether the grant is still held.

use std::sync::Arc;
use std::time::Duration;

use epoch_core::Reason;
use epoch_guard::ledger::{Begun, Entry, Matched};
use serde_json::json;
use tokio::time::sleep;
use uuid::Uuid;

use super::verify::{authorize, verify};
use super::{Action, Gate, Passed, Permit, Replay};
use crate::clock::uptime;
use crate::ledger::error::LedgerError;
use crate::naming::{self, Naming};
use crate::refusal::{Refusal, Result};
use crate::stored;

/// The bounds of the pause before a blocked write asks the ledger again. The pause doubles each
/// time. The write has to poll, because the open call that blocks it may belong to another gateway.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(200);

pub(super) enum Admission<A> {
    /// The ledger has recorded the call as in flight. Send it.
    Forward(Permit),
    /// An earlier try of this action was in doubt. This gateway has taken it over, and sends it
    /// again.
    TakeOver(Permit),
    /// Nothing is to be sent.
    Settled(Passed<A>),
}

impl Gate {
    /// Verifies the certificate, and records the call or its refusal. Only a permit allows sending.
    pub(super) async fn admit<A>(
        self: &Arc<Self>,
        action: &Action,
        has_left: impl Fn() -> bool,
    ) -> Result<Admission<A>> {
        let operation = action.call.as_ref().map_or("barrier", |call| &call.summary);
        let mut entry = match verify(&*self.cluster, action).await {
            Ok(entry) => entry,
            Err(refusal) => {
                self.report_refusal(&refusal, operation, None).await;
                return Err(refusal);
            }
        };
        let admission = match authorize(action, &mut entry) {
            Ok(()) => self.begin(action, &mut entry, has_left).await,
            Err(refusal) => Err(refusal),
        };
        if let Err(refusal) = admission {
            self.report_refusal(&refusal, operation, Some(&entry)).await;
            return Err(refusal);
        }
        admission
    }

    /// Repeats the ledger's `begin` until its answer is final, the wait is over, or a drain starts.
    async fn begin<A>(
        self: &Arc<Self>,
        action: &Action,
        entry: &mut Entry,
        has_left: impl Fn() -> bool,
    ) -> Result<Admission<A>> {
        let id = entry.call.as_ref().map(|call| call.id).unwrap_or_default();
        let wait_until = uptime() + action.wait;
        let mut pause = PAUSE_MIN;
        // Whether any pass through this loop has raised the fence. A barrier's receipt must report
        // that, even if that pass was then blocked by an open call.
        let mut has_raised = false;
        let intent = entry.call.as_ref().and_then(|call| call.intent.clone());
        self.readers.remove_other(&entry.certificate);
        while !self.running.is_closed() {
            // Create the permit before the commit, so that it expires before the call's lease.
            let mut permit = Permit::new(id);
            let matched = self.decide(action, entry).await?;
            permit.intent = intent.clone().map(|intent| (entry.scope.clone(), intent));
            permit.round = matched.round;
            match matched.begun {
                Begun::InFlight => return Ok(Admission::Forward(permit)),
                Begun::Replay { outcome, revision } => {
                    let kind = count_replay(&permit, matched.is_failure);
                    return Ok(Admission::Settled(Passed::Replay {
                        outcome,
                        revision,
                        kind,
                    }));
                }
                Begun::Barrier { raised, revision } => {
                    self.readers.add(&entry.certificate);
                    let receipt = barrier_receipt(entry, raised || has_raised, Some(revision));
                    return Ok(Admission::Settled(Passed::Barrier(receipt)));
                }
                Begun::Refused {
                    reason,
                    message,
                    intent_recorded,
                } => {
                    let refusal = match matched.first_outcome {
                        Some(_) if action.naming == Naming::Step => naming::second_in_step(),
                        Some(outcome) => Refusal::reused(&message, stored::ending(&outcome)),
                        None => Refusal::new(reason, message),
                    };
                    return Err(Refusal {
                        intent_recorded,
                        ..refusal
                    });
                }
                Begun::Unconfirmed {
                    challenge,
                    is_recent,
                } => {
                    self.confirm(entry, is_recent).await?;
                    entry.confirmed = Some(challenge);
                }
                Begun::Blocked {
                    call,
                    in_doubt,
                    is_repeat,
                    raised,
                } => {
                    has_raised |= raised;
                    if in_doubt && let Some(permit) = self.take_over(action, call, permit).await? {
                        return Ok(Admission::TakeOver(permit));
                    }
                    if in_doubt && entry.call.is_none() && self.awaits_retry(action, entry).await? {
                        let receipt = barrier_receipt(entry, has_raised, None);
                        return Ok(Admission::Settled(Passed::Barrier(receipt)));
                    }
                    // If this call repeats the open call, do not wait for that call. Without an
                    // intent id, the repeat would be admitted as a second call as soon as the first
                    // is done.
                    let waits = !is_repeat && uptime() < wait_until;
                    if waits {
                        sleep(pause).await;
                        pause = PAUSE_MAX.min(pause * 2);
                    }
                    if !waits || has_left() {
                        return Err(blocked_by(call, in_doubt));
                    }
                }
            }
        }
        Err(Refusal::not_forwarded("the gateway is shutting down"))
    }

    /// Gets the ledger's decision.
    async fn decide(self: &Arc<Self>, action: &Action, entry: &Entry) -> Result<Matched> {
        let begun = self.ledger.begin(entry, &action.matching, &*self.cluster);
        let matched = begun.await;
        // The call will not be sent, so withdraw it. If the commit did succeed, its record would
        // otherwise block successors until an operator resolved it.
        if let (Err(LedgerError::MayHaveCommitted(_)), Some(call)) = (&matched, &entry.call) {
            self.withdraw(call.id);
        }
        Ok(matched?)
    }

    /// Asks the cluster whether the grant is still held.
    async fn confirm(&self, entry: &Entry, is_recent: bool) -> Result<()> {
        let epoch = entry.certificate.epoch();
        match self.cluster.is_held(&entry.scope, epoch).await {
            Ok(true) => Ok(()),
            Ok(false) => {
                let cause = format!("the grant of epoch {epoch} has ended");
                Err(Refusal::because(Reason::EpochSuperseded, cause))
            }
            // The cluster is unreachable, but the certificate is dated after the ledger was opened.
            // It needed confirming only because of the allowance for clock skew. That small risk is
            // not worth an outage, so accept it.
            Err(_) if is_recent => Ok(()),
            Err(error) => Err(Refusal::not_forwarded(format!(
                "the certificate is from before the ledger was opened, and the gateway cannot read \
                 from the cluster whether its grant is still held ({error})"
            ))),
        }
    }
}

/// Counts a replay, and returns its kind. For a replayed failure, it logs the scope and the intent
/// id, which an operator needs for the `reopen` command.
fn count_replay(permit: &Permit, is_failure: bool) -> Replay {
    metrics::counter!("epoch_gateway_writes_total", "result" => "replayed").increment(1);
    match &permit.intent {
        Some((scope, intent)) if is_failure => {
            let scope = scope.as_str();
            let intent = intent.as_str();
            tracing::info!(scope, intent, "a failed call's error is replayed");
            Replay::Failure
        }
        _ => Replay::Done,
    }
}

/// Builds the receipt that the caller of a barrier gets. While a call is open, the revision is
/// unknown.
fn barrier_receipt(entry: &Entry, raised: bool, revision: Option<u64>) -> serde_json::Value {
    json!({
        "scope": entry.scope,
        "incarnation": entry.certificate.incarnation(),
        "epoch": entry.certificate.epoch(),
        "raised": raised,
        "revision": revision,
    })
}

/// Builds the refusal for an action that has given up waiting for the open `call`.
fn blocked_by(call: Uuid, in_doubt: bool) -> Refusal {
    let (reason, state) = match in_doubt {
        true => (Reason::CallInDoubt, "may have taken effect"),
        false => (Reason::CallInFlight, "is still running"),
    };
    let state = format!("came earlier and {state}, so this one was not forwarded");
    Refusal::open_call(reason, call, state)
}
