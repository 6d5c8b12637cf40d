//! Provides the means to plant the bugs that `epoch_lab::planted` lists. Only test builds contain the
//! bugs' code.

#[cfg(feature = "planted-bugs")]
use epochd_machine::{Batch, Command, EntryId, Leadership, State, commands::EndWait};

/// Plants a bug. Without the calling crate's feature `planted-bugs`, the faulty code is left out.
///
/// - `plant!(Bug => statement)` runs the statement if the bug is chosen.
/// - `plant!(Bug, sound => faulty)` evaluates to `faulty` if the bug is chosen, and to `sound`
///   otherwise.
#[macro_export]
macro_rules! plant {
    ($bug:ident => $faulty:expr) => {
        #[cfg(feature = "planted-bugs")]
        if epoch_lab::planted::Bug::$bug.is_planted() {
            $faulty;
        }
    };
    ($bug:ident, $sound:expr => $faulty:expr) => {
        match () {
            #[cfg(feature = "planted-bugs")]
            () if epoch_lab::planted::Bug::$bug.is_planted() => $faulty,
            () => $sound,
        }
    };
}

/// Returns the batch with its own time replaced by the state's time, once the state has a time.
#[cfg(feature = "planted-bugs")]
pub(crate) fn without_time(mut batch: Batch, state: &State) -> Batch {
    if state.now_ms() > 0 {
        batch.wall_ms = Some(state.now_ms());
    }
    batch
}

/// Returns the state at `index`, with all its waits ended.
#[cfg(feature = "planted-bugs")]
pub(crate) fn without_queues(mut state: State, index: u64) -> State {
    let end = |(session, request_id, _)| {
        Command::EndWait(EndWait {
            session,
            request_id,
        })
    };
    let leadership = Leadership { term: 1, node: 1 };
    let batch = Batch {
        leadership,
        wall_ms: None,
        commands: state.waits().map(end).collect(),
    };
    let entry = EntryId { leadership, index };
    drop(epochd_machine::apply(&mut state, entry, &batch));
    state
}
