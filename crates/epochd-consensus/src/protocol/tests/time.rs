//! This file tests the quiet second after a start, and nodes whose clock is wrong.

use super::*;

#[test]
fn a_node_whose_clock_is_off_neither_leads_nor_campaigns() {
    let mut node = voter(1);
    node.gets_answer(2, |_| ());
    assert!(node.may_lead(TERM_1) && node.may_campaign());
    node.gets_answer_with_clock_behind(2, true);
    assert!(node.may_lead(TERM_1), "two that differ are no majority");
    node.gets_answer_with_clock_behind(3, true);
    assert!(!node.may_lead(TERM_1) && !node.may_campaign());
    node.gets_answer(2, |_| ());
    assert!(!node.may_lead(TERM_1), "that leadership is over");
    assert!(node.may_lead(TERM_2) && node.may_campaign());
}

#[test]
fn a_node_without_the_time_defers_its_campaign_to_one_that_knows_it() {
    let mut node = voter(1);
    node.follows(2);
    node.gets_answer_with_clock_behind(2, true);
    assert_eq!(node.time().known, None);
    assert!(!node.may_campaign());
    node.gets_answer_with_clock_behind(2, false);
    assert!(node.may_campaign(), "nobody knows it");
    node.wait(DEFER_FOR);
    node.gets_answer_with_clock_behind(2, true);
    assert!(node.may_campaign(), "the other one cannot win");
    node.follows(2);
    node.gets_answer(2, |_| ());
    assert!(node.may_campaign(), "it knows the time");
}

#[test]
fn a_leader_without_the_time_yields_to_a_voter_that_knows_it() {
    let mut node = voter(1);
    node.gets_answer_with_clock_behind(2, true);
    assert!(node.may_lead(TERM_1), "the other one may lack its log");
    node.wait(DEFER_FOR);
    node.acknowledged_now(TERM_1, 2);
    node.gets_answer_with_clock_behind(2, false);
    assert!(node.may_lead(TERM_1), "nobody knows it");
    node.gets_answer_with_clock_behind(2, true);
    assert!(!node.may_lead(TERM_1));
    assert!(!node.may_campaign(), "it is left to the other one");
    // The other node did not take over, so this one now leads for longer.
    assert!(node.may_lead(TERM_2));
    node.wait(DEFER_FOR);
    node.acknowledged_now(TERM_2, 2);
    node.gets_answer_with_clock_behind(2, true);
    assert!(node.may_lead(TERM_2));
}

#[test]
fn a_vm_rollback_restarts_the_quiet_second_and_discards_the_time() {
    let mut node = voter(1);
    node.gets_answer(2, |_| ());
    assert!(node.time().known.is_some() && !node.is_quiet());
    node.gets_answer_with_clock_behind(2, true);
    assert!(node.time().known.is_some(), "it goes on");
    node.restart_quiet_second();
    assert!(node.is_quiet() && !node.may_lead(TERM_1));
    assert_eq!(node.time().known, None);
}

#[test]
fn a_process_is_quiet_for_a_second_after_its_start_and_after_a_clock_jump() {
    let mut node = started(1);
    for _ in 0..2 {
        node.wait(QUIET - ms(1));
        node.gets_answer(2, |_| ());
        assert!(!node.may_lead(TERM_1) && !node.may_campaign());
        assert_eq!(node.check_may_send(2), Err(Forbidden::Quiet));
        node.wait(ms(1));
        assert!(node.may_campaign());
        assert_eq!(node.check_may_send(2), Ok(()));
        let wall = node.now.wall + SECOND;
        node.advance(Reading { wall, ..node.now });
    }
}
