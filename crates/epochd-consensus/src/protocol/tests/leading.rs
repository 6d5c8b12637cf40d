//! This file tests when a leadership ends.

use super::*;

#[test]
fn a_leader_without_a_quorum_stays_silent_in_that_leadership_only() {
    let mut node = voter(1);
    assert!(node.may_lead(TERM_1));
    node.wait(SILENCE_AFTER);
    assert!(node.may_lead(TERM_1));
    node.wait(ms(1));
    assert!(!node.may_lead(TERM_1));
    node.acknowledged_now(TERM_1, 2);
    assert!(!node.may_lead(TERM_1), "acknowledged too late");
    assert!(node.may_lead(TERM_2));
    assert!(!node.may_lead(TERM_1), "an earlier leadership is over");
}

#[test]
fn leading_and_campaigning_need_a_majority_of_each_voter_set() {
    let joint = || Voters::joint([1, 2, 3], [1, 4, 5]);
    for (voters, peers, is_quorum) in [
        ([1].into(), &[][..], true),
        ([1, 2, 3].into(), &[3], true),
        (joint(), &[2, 3], false),
        (joint(), &[2, 4], true),
    ] {
        let mut node = voter(1);
        node.voters = voters;
        assert!(node.may_lead(TERM_1));
        node.wait(SILENCE_AFTER * 2);
        for &peer in peers {
            node.gets_answer(peer, |_| ());
            node.acknowledged_now(TERM_1, peer);
        }
        assert_eq!(node.may_campaign(), is_quorum, "{peers:?}");
        assert_eq!(node.may_lead(TERM_1), is_quorum, "{peers:?}");
    }
}

#[test]
fn a_lost_node_neither_leads_nor_campaigns() {
    let mut node = voter(1);
    node.voters = [1].into();
    assert!(node.may_lead(TERM_1) && node.may_campaign());
    node.rollback.mark_self_lost(2, &DiskPosition::default());
    assert!(!node.may_lead(TERM_1) && !node.may_campaign());
    assert_eq!(node.check_may_send(2), Err(Forbidden::OwnLoss));
}
