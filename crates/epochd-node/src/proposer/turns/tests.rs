//! In these tests, a command's caller is just a name, made of its connection and its number on that
//! connection.

use epoch_core::Scope;
use epochd_machine::commands::Revoke;

use super::*;

type Name = (u64, usize);

const FAST: Duration = Duration::from_millis(1);
const NODE: u64 = 0;

fn source(id: u64) -> Source {
    match id {
        NODE => Source::Node,
        _ => Source::Connection { via: None, id },
    }
}

fn command(scope_bytes: usize) -> EncodedCommand {
    let revoke = Revoke {
        scope: Scope::parse(&"s".repeat(scope_bytes)).unwrap(),
        epoch: None,
        by: None,
    };
    EncodedCommand::from(&revoke.into())
}

fn push(turns: &mut Turns<Name>, id: u64, count: usize) {
    (0..count).for_each(|number| turns.push(source(id), command(1), (id, number)));
}

fn names(batch: &[Queued<Name>]) -> Vec<Name> {
    batch.iter().map(|queued| queued.caller).collect()
}

fn drain(turns: &mut Turns<Name>) -> Vec<Vec<Name>> {
    let now = Instant::now();
    let next = || Some(names(&turns.take_batch(now, FAST))).filter(|batch| !batch.is_empty());
    std::iter::from_fn(next).collect()
}

#[test]
fn a_lone_command_is_in_the_next_entry_which_stays_small_for_a_while() {
    let mut turns = Turns::new();
    let now = Instant::now();
    push(&mut turns, 1, 500);
    assert_eq!(turns.take_batch(now, FAST).len(), USUAL_PART);
    push(&mut turns, 2, 1);
    let batch = names(&turns.take_batch(now, FAST));
    assert_eq!(batch[..2], [(1, USUAL_PART), (2, 0)]);
    assert_eq!(batch.len(), 1 + SMALL_PART + 1);
    assert_eq!(turns.take_batch(now, FAST).len(), SMALL_PART);
    let later = now + REMEMBERED_FOR;
    assert_eq!(turns.take_batch(later, FAST).len(), USUAL_PART);
}

#[test]
fn busy_connections_do_not_slow_each_other_down() {
    let mut turns = Turns::new();
    let now = Instant::now();
    for counts in [[64, 64], [1, 64]] {
        push(&mut turns, 1, counts[0]);
        push(&mut turns, 2, counts[1]);
        assert_eq!(turns.take_batch(now, FAST).len(), counts[0] + counts[1]);
    }
}

#[test]
fn a_part_grows_with_slow_commits_and_with_a_backlog() {
    for (commit_ms, waiting, expected) in [(83, 2_000, 809), (1, 6_400, 100)] {
        let mut turns = Turns::new();
        push(&mut turns, 1, waiting);
        push(&mut turns, 2, 1);
        let batch = turns.take_batch(Instant::now(), Duration::from_millis(commit_ms));
        assert_eq!(batch.len(), expected + 1);
    }
}

#[test]
fn a_command_of_the_node_follows_all_earlier_ones_also_after_a_void_batch() {
    let mut turns = Turns::new();
    push(&mut turns, 1, 100);
    push(&mut turns, 2, 1);
    push(&mut turns, NODE, 1);
    let voided = turns.take_batch(Instant::now(), FAST);
    turns.put_back(voided);
    let mut taken = drain(&mut turns).concat();
    assert_eq!(taken.pop(), Some((NODE, 0)));
    taken.retain(|name| *name != (2, 0));
    assert_eq!(
        taken,
        (0..100).map(|number| (1, number)).collect::<Vec<_>>()
    );
    assert_eq!(turns.len(), 0);
}

#[test]
fn a_batch_stays_within_its_bytes_and_the_next_begins_with_those_left_out() {
    let mut turns = Turns::new();
    let large = command(512);
    for number in 0..2 {
        (1..=1_000).for_each(|id| turns.push(source(id), large.clone(), (id, number)));
    }
    let batches = drain(&mut turns);
    let full = (BATCH_BYTES_MAX - BATCH_HEAD_BYTES_MAX) / large.size();
    let counts: Vec<_> = batches.iter().map(Vec::len).collect();
    assert_eq!(counts, [full, full, full, 2_000 - 3 * full]);
    assert!(batches.concat().is_sorted_by_key(|name| name.1));
}

#[test]
fn a_full_queue_refuses_the_busy_connection_first() {
    let mut turns = Turns::new();
    push(&mut turns, 1, QUEUE_MAX);
    assert_eq!(
        [1, 2].map(|id| turns.has_room_for(source(id))),
        [false, true]
    );
    push(&mut turns, 3, QUEUE_MAX);
    assert!(!turns.has_room_for(source(2)));
}
