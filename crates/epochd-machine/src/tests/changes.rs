//! These tests cover the tracking of changed rows. The random run checks that no change is missed.

use super::consistent::consistent;
use super::machine::TestMachine;
use super::shadow::Shadow;
use crate::{Row, RowChange, SPENT_IDS_KEPT, State};

/// Returns the kinds of the rows that changed since the last call, with `-` before a removed one.
fn changed(machine: &mut TestMachine) -> String {
    kinds(&mut machine.state)
}

fn kinds(state: &mut State) -> String {
    let changes = state.take_changes();
    let kind = |key: &[u8]| ["session", "scope", "spent"][usize::from(key[0]) - 1];
    let words = changes.rows().map(|change| match change {
        RowChange::Put(row) => kind(&Row::decode(&row, state.format()).unwrap().key()).to_owned(),
        RowChange::Removed(key) => format!("-{}", kind(&key)),
    });
    words.into_iter().collect::<Vec<_>>().join(" ")
}

#[test]
fn only_the_rows_that_change_are_recorded_and_only_on_request() {
    let mut machine = TestMachine::new();
    machine.open(7);
    assert_eq!(changed(&mut machine), "");
    machine.state.track_changes();
    let session = machine.open(1);
    assert_eq!(changed(&mut machine), "session");
    machine.acquire("a", session, 1);
    let second = machine.acquire("b", session, 2);
    assert_eq!(changed(&mut machine), "scope scope");
    machine.try_acquire("a", session, 1);
    machine.try_acquire("a", session, 9);
    machine.open(1);
    assert_eq!(changed(&mut machine), "");
    machine.release("b", session, second.epoch);
    assert_eq!(changed(&mut machine), "scope spent");
    machine.wall_ms += 1;
    machine.apply(Vec::new());
    assert_eq!(changed(&mut machine), "-scope");
    machine.close(session);
    assert_eq!(changed(&mut machine), "-session -scope -spent");
}

#[test]
fn a_row_that_came_and_went_is_not_recorded() {
    let mut machine = TestMachine::new();
    machine.state.track_changes();
    let session = machine.open(1);
    machine.acquire("a", session, 1);
    machine.wall_ms += 1;
    machine.close(session);
    assert_eq!(changed(&mut machine), "");
}

#[test]
fn a_row_that_went_and_came_back_is_recorded_once() {
    let mut machine = TestMachine::new();
    let first = machine.open(1);
    let second = machine.open(2);
    machine.acquire("a", first, 1);
    machine.state.track_changes();
    machine.wall_ms += 1;
    machine.close(first);
    machine.acquire("a", second, 1);
    assert_eq!(kinds(&mut machine.state.clone()), "-session scope");
    machine.wall_ms += 1;
    machine.close(second);
    assert_eq!(changed(&mut machine), "-session -session -scope");
}

/// This case needs its own test, because random runs are too short for a session to forget an id.
#[test]
fn a_session_that_forgets_an_id_is_hashed_and_recorded() {
    let mut machine = TestMachine::new();
    machine.checked = false;
    let session = machine.open(1);
    machine.state.track_changes();
    let mut shadow = Shadow::of(&machine.state);
    for id in 1..=u64::from(SPENT_IDS_KEPT) + 2 {
        let grant = machine.acquire("a", session, id);
        machine.release("a", session, grant.epoch);
        if id >= u64::from(SPENT_IDS_KEPT) {
            let changes = machine.state.take_changes();
            shadow.follow(&machine.state, &changes);
            assert_eq!(shadow, Shadow::of(&machine.state));
            consistent(&machine.state).unwrap();
        }
    }
    assert_eq!(machine.state.session(&session).unwrap().forgotten, 2);
}
