//! The node's planted bugs: see [`epoch_lab::planted`]. Only test builds have this module. Each
//! function changes nothing unless its bug is chosen.

use std::time::Duration;

use epoch_core::{Position, RequestId};
use epoch_lab::planted::{Bug, VARIABLE};
use epoch_machine::commands::{Acquire, EndWait};
use epoch_machine::{
    Batch, Command, EncodedCommand, Entry, Leadership, Outcome, RequestStatus, State,
};

use crate::node::Node;
use crate::raft::{CommitError, Consensus};

pub(super) fn announce() {
    for (_, name) in Bug::ALL.iter().filter(|(bug, _)| bug.is_planted()) {
        tracing::error!("{VARIABLE} has PLANTED the bug {name}: this node breaks promises");
    }
}

/// [`Bug::EpochWithoutClock`].
pub(crate) fn time_of(mut batch: Batch, state: &State) -> Batch {
    if Bug::EpochWithoutClock.is_planted() && state.now_ms() > 0 {
        batch.wall_ms = Some(state.now_ms());
    }
    batch
}

/// If `bug` is chosen, the outcomes that the batch would have as the next entry.
pub(crate) fn foreseen(
    bug: Bug,
    consensus: &Consensus,
    batch: &Batch<EncodedCommand>,
) -> Vec<Outcome> {
    let foresee = || {
        let (mut state, index) = {
            let state = consensus.state.read();
            (State::clone(&state), state.index() + 1)
        };
        let batch = Batch::decode(&batch.encode(state.format()), epoch_store::readable()).ok()?;
        let leadership = batch.leadership;
        let applied = epoch_machine::apply(&mut state, Entry { leadership, index }, &batch);
        Some(applied.ok()?.outcomes)
    };
    bug.is_planted().then(foresee).flatten().unwrap_or_default()
}

/// With the bugs that answer without a commit, the leader also does not wait long for one.
pub(crate) async fn impatient<T>(
    write: impl Future<Output = Result<T, CommitError>>,
) -> Result<T, CommitError> {
    if !Bug::UnknownAsGranted.is_planted() && !Bug::GrantBeforeApply.is_planted() {
        return write.await;
    }
    let written = tokio::time::timeout(Duration::from_millis(200), write).await;
    written.unwrap_or(Err(CommitError::Unknown))
}

/// [`Bug::RetryReissues`].
pub(crate) fn retry(mut acquire: Acquire, node: &Node) -> Acquire {
    let Acquire {
        scope,
        session,
        request_id,
        terms,
        ..
    } = &acquire;
    if Bug::RetryReissues.is_planted()
        && let Ok(RequestStatus::Granted(_)) =
            node.state
                .read()
                .request(scope, session, *request_id, terms)
        && let Ok(unused) = RequestId::new(request_id.get() + 1_000_000)
    {
        (acquire.request_id, acquire.reissue) = (unused, true);
    }
    acquire
}

/// [`Bug::WrongPosition`].
pub(crate) fn position(mut position: Position, node: &Node) -> Position {
    if Bug::WrongPosition.is_planted() {
        position.index = node.state.read().index();
    }
    position
}

/// [`Bug::WokenLeaderExpires`]: the longest gap between two ticks that is not taken for a pause.
pub(crate) fn gap_max(gap_max: Duration) -> Duration {
    match Bug::WokenLeaderExpires.is_planted() {
        true => Duration::MAX,
        false => gap_max,
    }
}

/// [`Bug::SnapshotWithoutQueue`].
pub(crate) fn installed(mut state: State, index: u64) -> State {
    if Bug::SnapshotWithoutQueue.is_planted() {
        let end = |(session, request_id, _)| {
            Command::EndWait(EndWait {
                session,
                request_id,
            })
        };
        let leadership = Leadership { term: 1, node: 1 };
        let commands = state.waits().map(end).collect();
        let batch = Batch {
            leadership,
            wall_ms: None,
            commands,
        };
        drop(epoch_machine::apply(
            &mut state,
            Entry { leadership, index },
            &batch,
        ));
    }
    state
}
