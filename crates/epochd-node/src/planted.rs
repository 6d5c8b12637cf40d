//! The node's planted bugs: see [`epoch_lab::planted`]. Only test builds have this module.

use std::time::Duration;

use epochd_consensus::{CommitError, Consensus};
use epochd_machine::{Batch, EncodedCommand, EntryId, ForeignLeadership, Outcome, State};
use tokio::sync::oneshot;

type Written = Result<Result<Vec<Outcome>, ForeignLeadership>, CommitError>;

/// Returns the outcomes that the batch would have as the next entry.
fn foreseen(consensus: &Consensus, batch: &Batch<EncodedCommand>) -> Vec<Outcome> {
    let foresee = || {
        let (mut state, index) = {
            let state = consensus.state.read();
            (State::clone(&state), state.index() + 1)
        };
        let batch = Batch::decode(&batch.encode(state.format()), epochd_store::readable()).ok()?;
        let leadership = batch.leadership;
        let applied = epochd_machine::apply(&mut state, EntryId { leadership, index }, &batch);
        Some(applied.ok()?.outcomes)
    };
    foresee().unwrap_or_default()
}

/// Writes a batch, and does not wait long for its commit.
async fn write_impatiently(consensus: &Consensus, batch: &Batch<EncodedCommand>) -> Written {
    let write = consensus.write(batch);
    let written = tokio::time::timeout(Duration::from_millis(200), write).await;
    written.unwrap_or(Err(CommitError::Unknown))
}

/// Plants `Bug::UnknownAsGranted`: reports a write with an unknown outcome as successful.
pub(crate) async fn write_or_pretend(
    consensus: &Consensus,
    batch: &Batch<EncodedCommand>,
) -> Written {
    let written = write_impatiently(consensus, batch).await;
    written.or_else(|_unknown| Ok(Ok(foreseen(consensus, batch))))
}

/// `Bug::GrantBeforeApply`: answers the callers whose commands will be granted, and then writes.
pub(crate) async fn answer_and_write<E>(
    consensus: &Consensus,
    batch: &Batch<EncodedCommand>,
    callers: &mut [oneshot::Sender<Result<Outcome, E>>],
) -> Written {
    for (caller, outcome) in callers.iter_mut().zip(foreseen(consensus, batch)) {
        if matches!(outcome, Outcome::Granted { .. }) {
            drop(std::mem::replace(caller, oneshot::channel().0).send(Ok(outcome)));
        }
    }
    write_impatiently(consensus, batch).await
}
