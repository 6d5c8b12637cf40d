//! This file tests whether a node counts as caught up, and whether it has links to the other voters.

use std::ops::Range;

use epoch_proto::raft::Unreached;

use super::*;

impl Protocol {
    /// Delivers a heartbeat after 100 ms. Returns whether this node is then caught up.
    fn ticks(&mut self, committed: u64, applied: u64) -> bool {
        self.wait(ms(100));
        let committed = log_id(1, committed);
        self.on_commit(&committed.leader_id, Some(committed));
        self.check_catch_up(Some(log_id(1, applied)));
        self.is_caught_up()
    }

    /// Commits one entry in each tick, and applies it `lag` ticks later. Returns whether this node is
    /// caught up, with one value for each time that this changes.
    fn trails(&mut self, entries: Range<u64>, lag: u64) -> Vec<bool> {
        let mut changes: Vec<_> = entries
            .map(|index| self.ticks(index, index - lag))
            .collect();
        changes.dedup();
        changes
    }

    fn gets_unreached(&mut self, peer: NodeId, voters: &[NodeId]) {
        let voters = voters.to_vec();
        self.gets_answer(peer, |answer| answer.unreached = Some(Unreached { voters }));
    }
}

#[test]
fn a_started_node_is_behind_while_it_lacks_one_entry() {
    let mut node = voter(2);
    assert!(!node.is_caught_up());
    assert!((0..200).all(|_| !node.ticks(8, 7)));
    assert!(node.ticks(8, 8));
}

#[test]
fn under_load_a_lag_between_the_two_limits_changes_nothing() {
    let mut node = voter(2);
    assert_eq!(node.trails(100..200, 10), [false]);
    assert_eq!(node.trails(200..300, 3), [false, true]);
    assert_eq!(node.trails(300..400, 10), [true]);
    assert_eq!(node.trails(400..500, 30), [true, false]);
}

#[test]
fn a_slow_disk_may_trail_by_its_flushes() {
    let mut node = voter(2);
    let mut changes: Vec<_> = (100..300)
        .map(|index| {
            node.flushes_in(ms(1_200));
            node.ticks(index, index - 36)
        })
        .collect();
    changes.dedup();
    assert_eq!(changes, [false, true]);
}

#[test]
fn after_a_pause_the_heartbeats_that_have_waited_prove_nothing() {
    let mut node = voter(2);
    assert!(node.ticks(8, 8));
    node.wait(SECOND);
    assert!(!node.is_caught_up());
    assert!(!node.ticks(8, 8));
    assert!((0..5).all(|_| !node.ticks(900, 8)));
    assert!(!node.ticks(8, 8), "an overtaken append");
    assert!(node.ticks(900, 900));
}

#[test]
fn the_commit_index_of_a_leader_that_has_committed_nothing_is_no_target() {
    let mut node = voter(2);
    node.on_commit(&LeaderId::new(2, 3), Some(log_id(1, 8)));
    node.check_catch_up(Some(log_id(1, 8)));
    assert!(!node.is_caught_up());
}

#[test]
fn a_started_node_waits_once_for_both_directions_of_each_link() {
    let mut node = voter(2);
    node.wait(SECOND);
    node.follows(1);
    assert!(node.ticks(8, 8));
    assert_eq!(node.awaited_link(), Some(1));
    node.gets_unreached(1, &[]);
    assert_eq!(node.unreached().voters, [3]);
    assert_eq!(node.awaited_link(), Some(3));
    node.gets_unreached(3, &[2]);
    assert_eq!(node.awaited_link(), Some(3));
    node.gets_unreached(3, &[]);
    assert_eq!(node.awaited_link(), None);
    node.gets_unreached(3, &[2]);
    assert_eq!(node.awaited_link(), None);
}

#[test]
fn a_started_node_waits_for_no_voter_that_may_be_down() {
    let mut node = voter(2);
    node.wait(SECOND);
    node.follows(1);
    node.gets_unreached(1, &[3]);
    assert_eq!(node.awaited_link(), None);
}
