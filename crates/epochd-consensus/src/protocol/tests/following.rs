//! This file tests the leader's lease at a follower.

use super::*;

#[test]
fn a_node_stops_naming_its_leader_when_it_learns_of_its_loss() {
    let mut node = voter(1);
    node.follows(2);
    assert_eq!(node.named_leader(), Some(2));
    node.rollback.mark_self_lost(3, &DiskPosition::default());
    assert_eq!(node.named_leader(), None);
}

#[test]
fn a_leaders_lease_is_shorter_if_it_was_found_down_after_its_last_message() {
    let mut node = voter(1);
    let before = node.now.boot;
    node.follows(2);
    assert!(!node.lease_blocks(2), "it has stepped down");
    node.wait(LEADER_LIVE_FOR);
    node.on_down(2, before);
    node.on_down(3, node.now.boot);
    assert!(node.lease_blocks(3), "it has started since");
    node.on_down(2, node.now.boot);
    assert!(!node.lease_blocks(3));
}

#[test]
fn a_leader_that_has_resigned_is_no_longer_reported() {
    let mut node = voter(1);
    node.follows(2);
    assert!(node.has_leader() && node.named_leader() == Some(2));
    assert!(node.on_resignation(Leadership { term: 1, node: 2 }));
    node.follows(2);
    assert!(!node.has_leader() && node.named_leader().is_none());
    node.follows(3);
    assert!(!node.on_resignation(Leadership { term: 1, node: 2 }));
    assert!(node.has_leader());
}
