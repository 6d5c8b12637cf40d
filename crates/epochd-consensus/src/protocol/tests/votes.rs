//! This file tests which votes are recent enough to count in an election.

use super::*;

#[test]
fn a_slow_vote_counts_only_when_it_is_given_again() {
    let mut node = voter(1);
    for (took, has_won) in [(VOTE_COUNTS_FOR, false), (VOTE_COUNTS_FOR - ms(1), true)] {
        let sent = node.now.boot;
        node.wait(took);
        node.on_vote(TERM_1, 2, sent);
        assert_eq!(node.has_won(TERM_1), has_won);
    }
    node.wait(SILENCE_AFTER - VOTE_COUNTS_FOR + ms(1));
    assert!(node.may_lead(TERM_1));
    node.wait(ms(1));
    assert!(!node.may_lead(TERM_1), "it counts from the request");
}

#[test]
fn an_early_vote_counts_only_when_it_is_given_again_after_the_last_one() {
    let mut node = voter(1);
    node.voters = [1, 2, 3, 4, 5].into();
    node.on_vote(TERM_1, 2, node.now.boot);
    node.wait(VOTES_APART_MAX + ms(1));
    node.on_vote(TERM_1, 3, node.now.boot);
    assert!(!node.has_won(TERM_1));
    node.on_vote(TERM_1, 2, node.now.boot);
    assert!(node.has_won(TERM_1));
}
