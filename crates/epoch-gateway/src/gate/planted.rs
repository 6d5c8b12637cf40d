//! The bugs that a test build can switch on, to prove that the tests find them.

use epoch_guard::ledger::{Finish, Matching, Outcome, Resolution};
use epoch_lab::planted::Bug;
use futures::FutureExt as _;
use futures::future::BoxFuture;

use super::action::Action;
use super::permit::{Failure, Permit, Sent};
use crate::ledger::Ledger;

pub(crate) fn forward_early<A: Send + 'static, F: Future<Output = Sent<A>> + Send + 'static>(
    action: &Action,
    send: impl FnOnce(Permit) -> F + Send + 'static,
) -> Box<dyn FnOnce(Permit) -> BoxFuture<'static, Sent<A>> + Send> {
    match &action.call {
        Some(call) if Bug::ForwardBeforeBegin.is_planted() => {
            let sending = tokio::spawn(send(Permit::new(call.id)));
            let sent =
                sending.map(|joined| joined.map_err(|error| Failure::Lost(error.to_string()))?);
            Box::new(|_| sent.boxed())
        }
        _ => Box::new(|permit| send(permit).boxed()),
    }
}

pub(crate) async fn forget_doubts(ledger: &Ledger) -> anyhow::Result<()> {
    if !Bug::DoubtForgotten.is_planted() {
        return Ok(());
    }
    for call in ledger.calls(true).await? {
        let resolved = Resolution {
            by: "gateway".to_owned(),
            note: "planted".to_owned(),
        };
        for (outcome, resolution) in [
            (Outcome::InDoubt(String::new()), None),
            (Outcome::NotDone, Some(resolved)),
        ] {
            ledger
                .finish(Finish {
                    call: call.id,
                    outcome,
                    resolution,
                })
                .await?;
        }
    }
    Ok(())
}

pub(crate) fn widen(matching: &mut Matching) {
    if Bug::ReplayForAnyone.is_planted() {
        matching.addressee = None;
    }
}
