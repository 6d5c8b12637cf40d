//! All that comes before a call is forwarded: verification, the ledger's decision, and waiting.

use std::sync::Arc;
use std::time::Duration;

use epoch_core::{Presented, ProofVerifier, Reason, VerifyError};
use epoch_guard::ledger::{Begun, Entry};
use serde_json::json;
use tokio::time::sleep;

use super::{Action, Gate, Passed, Permit, Target};
use crate::clock::{uptime, wall_ms};
use crate::ledger::MayHaveCommitted;
use crate::refusal::{Refusal, Result};

/// A blocked write asks the ledger again, because the open call may be another gateway's. Its pauses
/// double between these bounds.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(200);

pub(super) enum Admission<A> {
    Forward(Permit),
    /// An earlier attempt at this action was in doubt, and is now this gateway's to send again.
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
        let mut entry = None;
        let admission = async {
            let entry = entry.insert(self.verify(action).await?);
            authorize(action, entry)?;
            self.begin(action, entry, has_left).await
        };
        let admission = admission.await;
        if let Err(refusal) = admission {
            let operation = action.call.as_ref().map_or("barrier", |it| &it.summary);
            self.note(&refusal, operation, entry.as_ref()).await;
            return Err(refusal);
        }
        admission
    }

    async fn verify(&self, action: &Action) -> Result<Entry> {
        let token = action
            .credentials
            .certificate
            .as_deref()
            .map(epoch_core::trimmed);
        let missing =
            "no certificate came with the write, in Epoch-Certificate or a tool call's _meta";
        let token =
            (token.filter(|it| !it.is_empty())).ok_or_else(|| Refusal::uncertified(missing))?;
        let certificate = self.cluster.verify(token).await;
        let certificate = certificate.map_err(|error| unverified(&error))?;
        Ok(Entry {
            scope: match &action.target {
                Target::Exactly(scope) => scope.clone(),
                Target::Under(_) => certificate.scope().clone(),
            },
            token: token.into(),
            certificate,
            confirmed: None,
            call: action.call.clone(),
        })
    }

    async fn begin<A>(
        self: &Arc<Self>,
        action: &Action,
        entry: &mut Entry,
        has_left: impl Fn() -> bool,
    ) -> Result<Admission<A>> {
        let id = entry.call.as_ref().map(|call| call.id).unwrap_or_default();
        let wait_until = uptime() + action.wait;
        let (mut pause, mut has_raised) = (PAUSE_MIN, false);
        while !self.running.is_closed() {
            let mut permit = Permit::new(id, None);
            let matched = self
                .ledger
                .begin(entry, &action.matching, &*self.cluster)
                .await;
            let matched = matched.map_err(|error| {
                if error.is::<MayHaveCommitted>() && entry.call.is_some() {
                    self.withdraw(id);
                }
                unavailable(error)
            })?;
            permit.intent = matched.intent.map(|intent| (entry.scope.clone(), intent));
            match matched.begun {
                Begun::InFlight => return Ok(Admission::Forward(permit)),
                Begun::Replay { outcome, revision } => {
                    metrics::counter!("epoch_gateway_writes_total", "result" => "replayed")
                        .increment(1);
                    return Ok(Admission::Settled(Passed::Replay { outcome, revision }));
                }
                Begun::Barrier { raised, revision } => {
                    return Ok(Admission::Settled(Passed::Barrier(json!({
                        "scope": entry.scope,
                        "incarnation": entry.certificate.incarnation(),
                        "epoch": entry.certificate.epoch(),
                        "raised": raised || has_raised,
                        "revision": revision,
                    }))));
                }
                Begun::Refused {
                    reason,
                    message,
                    intent_recorded,
                } => {
                    return Err(Refusal {
                        intent_recorded,
                        ..Refusal::new(reason, message)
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
                    if in_doubt {
                        let taken = self.take_over(action, call, permit).await;
                        if let Some(permit) = taken.map_err(unavailable)? {
                            return Ok(Admission::TakeOver(permit));
                        }
                    }
                    let waits = !is_repeat && uptime() < wait_until;
                    if waits {
                        sleep(pause).await;
                        pause = PAUSE_MAX.min(pause * 2);
                    }
                    if !waits || has_left() {
                        let (reason, state) = match in_doubt {
                            true => (Reason::CallInDoubt, "may have taken effect"),
                            false => (Reason::CallInFlight, "is still running"),
                        };
                        let state =
                            format!("came earlier and {state}, so this one was not forwarded");
                        return Err(Refusal::open_call(reason, call, state));
                    }
                }
            }
        }
        Err(Refusal::not_forwarded("the gateway is shutting down"))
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
            Err(_) if is_recent => Ok(()),
            Err(error) => Err(Refusal::not_forwarded(format!(
                "the certificate is from before the ledger was opened, and the gateway cannot read \
                 from the cluster whether its grant is still held ({error})"
            ))),
        }
    }
}

pub(super) fn unavailable(error: anyhow::Error) -> Refusal {
    Refusal::not_forwarded(error.context("the ledger is unavailable"))
}

pub(super) fn unverified(error: &VerifyError) -> Refusal {
    match error {
        VerifyError::NoBundle | VerifyError::BundleExpired { .. } => Refusal::not_forwarded(
            "the gateway has no valid trust bundle: its pin or endpoints are wrong, or the cluster is down",
        ),
        _ => Refusal::new(
            error.reason(),
            format!("the certificate does not verify: {error}"),
        ),
    }
}

/// Checks the scope's prefix and the proof. The ledger refuses a proof's replay.
fn authorize(action: &Action, entry: &mut Entry) -> Result<()> {
    let scope = entry.scope.as_str();
    if let Target::Under(prefix) = &action.target
        && !scope.starts_with(prefix)
    {
        let detail =
            format!("the certificate is for the scope {scope:?}, which is not under {prefix:?}");
        return Err(Refusal::uncertified(detail));
    }
    if let Some(call) = entry.call.as_mut().filter(|_| action.demands_proof) {
        let missing = "no proof of possession came with the write; give the session a holder's key";
        let proof =
            (action.credentials.proof.as_ref()).ok_or_else(|| Refusal::uncertified(missing))?;
        let presented = Presented {
            certificate: &entry.certificate,
            text: &entry.token,
            method: &proof.method,
            url: &proof.url,
        };
        let used = ProofVerifier::default().check(&proof.text, presented, wall_ms());
        call.proof = Some(used.map_err(|error| match error {
            epoch_core::ProofError::Url { .. } => {
                Refusal::uncertified(format!("{error}, or set the gateway's public_url"))
            }
            _ => Refusal::uncertified(error),
        })?);
    }
    Ok(())
}
