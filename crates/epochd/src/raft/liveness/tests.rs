//! When a node may lead and campaign.

use epoch_machine::Leadership;

use super::*;
use crate::raft::test_node::{new_detector, new_liveness};
use crate::raft::types::DiskPosition;

fn voter_of_three() -> Liveness {
    let liveness = new_liveness(1, DiskPosition::default());
    liveness.set_voters([1, 2, 3].into());
    liveness.lock().defers_since = Duration::ZERO;
    liveness
}

/// The answer of a peer that has no leader.
fn answer(node: NodeId, knows_time: bool) -> PingResponse {
    PingResponse {
        node,
        knows_time,
        ..PingResponse::default()
    }
}

impl Liveness {
    /// Records a reading of the peer's clock that is `by` behind this node's.
    fn record_clock_behind(&self, peer: NodeId, by: Duration) {
        let now = clock::read_both();
        self.record_clock(peer, now.wall.saturating_sub(by), now.boot, now.boot);
    }
}

#[test]
fn a_node_whose_clock_is_off_neither_leads_nor_campaigns() {
    let liveness = voter_of_three();
    liveness.record_answer(answer(2, true));
    liveness.record_clock_behind(2, Duration::ZERO);
    assert!(liveness.may_lead(TERM_1) && liveness.may_campaign());
    liveness.record_clock_behind(2, Duration::from_secs(1));
    assert!(liveness.may_lead(TERM_1), "two that differ are no majority");
    liveness.record_clock_behind(3, Duration::from_secs(1));
    assert!(!liveness.may_lead(TERM_1) && !liveness.may_campaign());
    liveness.record_clock_behind(2, Duration::ZERO);
    assert!(!liveness.may_lead(TERM_1), "that leadership is over");
    assert!(liveness.may_lead(TERM_2) && liveness.may_campaign());
}

#[test]
fn a_node_without_the_time_defers_its_campaign_to_one_that_knows_it() {
    let liveness = voter_of_three();
    liveness.record_clock_behind(2, Duration::from_secs(1));
    assert_eq!(liveness.known_ms(), None);
    liveness.record_leader_message(2);
    liveness.record_answer(answer(2, true));
    assert!(!liveness.may_campaign());
    liveness.record_answer(answer(2, false));
    assert!(liveness.may_campaign(), "nobody knows it");
    liveness.record_answer(answer(2, true));
    liveness.lock().defers_since = clock::boot().saturating_sub(DEFER_FOR);
    assert!(liveness.may_campaign(), "the other one cannot win");
    liveness.record_leader_message(2);
    liveness.record_clock_behind(2, Duration::ZERO);
    assert!(liveness.may_campaign(), "it knows the time");
}

#[test]
fn a_leader_without_the_time_yields_to_a_voter_that_knows_it() {
    let liveness = voter_of_three();
    liveness.record_clock_behind(2, Duration::from_secs(1));
    liveness.record_answer(answer(2, true));
    assert!(liveness.may_lead(TERM_1), "the other one may lack its log");
    backdate(&liveness, DEFER_FOR);
    liveness.acknowledged(TERM_1, 2, clock::boot());
    liveness.record_answer(answer(2, false));
    assert!(liveness.may_lead(TERM_1), "nobody knows it");
    liveness.record_answer(answer(2, true));
    assert!(!liveness.may_lead(TERM_1));
    assert!(!liveness.may_campaign(), "it is left to the other one");
    // The other node did not take over, so this one now leads for longer.
    assert!(liveness.may_lead(TERM_2));
    backdate(&liveness, DEFER_FOR);
    liveness.acknowledged(TERM_2, 2, clock::boot());
    liveness.record_answer(answer(2, true));
    assert!(liveness.may_lead(TERM_2));
}

#[test]
fn a_vm_rollback_restarts_the_quiet_second_and_discards_the_time() {
    let liveness = voter_of_three();
    liveness.record_clock_behind(2, Duration::ZERO);
    assert!(liveness.known_ms().is_some() && liveness.quiet_left().is_none());
    liveness.record_clock_behind(2, Duration::from_secs(1));
    assert!(liveness.known_ms().is_some(), "it goes on");
    liveness.restart_quiet_second();
    assert!(liveness.quiet_left().is_some() && !liveness.may_lead(TERM_1));
    assert_eq!(liveness.known_ms(), None);
}

fn backdate(liveness: &Liveness, by: Duration) {
    if let Some(leading) = &mut liveness.lock().leading {
        leading.begun = leading.begun.saturating_sub(by);
        for sent in leading.acknowledged.values_mut() {
            *sent = sent.saturating_sub(by);
        }
    }
}

const TERM_1: Leadership = Leadership { term: 1, node: 1 };
const TERM_2: Leadership = Leadership { term: 2, node: 1 };

#[test]
fn a_leader_without_a_quorum_stays_silent_in_that_leadership_only() {
    let liveness = voter_of_three();
    assert!(liveness.may_lead(TERM_1));
    backdate(&liveness, SILENCE_AFTER * 2);
    assert!(!liveness.may_lead(TERM_1));
    liveness.acknowledged(TERM_1, 2, clock::boot());
    assert!(!liveness.may_lead(TERM_1), "acknowledged too late");
    assert!(liveness.may_lead(TERM_2));
    assert!(!liveness.may_lead(TERM_1), "an earlier leadership is over");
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
        let liveness = voter_of_three();
        liveness.set_voters(voters);
        assert!(liveness.may_lead(TERM_1));
        backdate(&liveness, SILENCE_AFTER * 2);
        for &peer in peers {
            liveness.record_answer(answer(peer, true));
            liveness.acknowledged(TERM_1, peer, clock::boot());
        }
        assert_eq!(liveness.may_campaign(), is_quorum, "{peers:?}");
        assert_eq!(liveness.may_lead(TERM_1), is_quorum, "{peers:?}");
    }
}

#[test]
fn a_lost_node_neither_leads_nor_campaigns() {
    let liveness = voter_of_three();
    liveness.set_voters([1].into());
    assert!(liveness.may_lead(TERM_1) && liveness.may_campaign());
    liveness
        .detector
        .mark_self_lost(2, &DiskPosition::default());
    assert!(!liveness.may_lead(TERM_1));
    assert!(!liveness.may_campaign());
    assert!(liveness.own_loss().is_some());
}

#[test]
fn a_process_starts_in_its_quiet_second() {
    let detector = new_detector(1, DiskPosition::default());
    assert!(!Liveness::new(1, detector, clock::boot()).may_lead(TERM_1));
}

#[test]
fn a_peer_counts_as_saving_while_it_keeps_reporting_that() {
    let liveness = voter_of_three();
    liveness.set_saving(true);
    assert!(liveness.is_saving());
    assert!(!liveness.a_peer_is_saving(), "only peers count");
    liveness.record_report(2, true, epoch_store::readable());
    liveness.record_report(3, false, epoch_store::readable());
    assert!(liveness.a_peer_is_saving());
    liveness.record_report(2, false, epoch_store::readable());
    assert!(!liveness.a_peer_is_saving());
    liveness.record_report(2, true, epoch_store::readable());
    liveness.lock().reports.get_mut(&2).unwrap().at -= ANSWER_VALID_FOR * 2;
    assert!(!liveness.a_peer_is_saving(), "it may have ended");
}

#[test]
fn a_leader_is_down_if_it_was_found_so_after_its_last_message() {
    let liveness = voter_of_three();
    let before = clock::boot();
    liveness.record_leader_message(2);
    let after = clock::boot() + Duration::from_nanos(1);
    liveness.record_down(2, before);
    liveness.record_down(3, after);
    assert!(!liveness.is_leader_down(), "it has started since");
    liveness.record_down(2, after);
    assert!(liveness.is_leader_down());
    liveness.record_resignation();
    assert!(!liveness.is_leader_down() && liveness.vacancy().is_none());
}

#[test]
fn a_node_has_one_turn_in_each_vacancy() {
    let liveness = voter_of_three();
    assert!(liveness.has_turn());
    liveness.use_turn();
    assert!(!liveness.has_turn());
    liveness.record_leader_message(2);
    assert!(liveness.has_turn());
}

#[test]
fn a_voter_that_is_down_has_no_turn_to_campaign() {
    let liveness = new_liveness(3, DiskPosition::default());
    liveness.set_voters([1, 2, 3].into());
    liveness.record_leader_message(2);
    liveness.record_answer(answer(1, true));
    liveness.record_answer(answer(2, true));
    assert_eq!(liveness.lower_candidates(), 2);
    liveness.record_down(2, clock::boot() + Duration::from_nanos(1));
    assert_eq!(liveness.lower_candidates(), 1);
}

#[test]
fn a_campaign_needs_a_reachable_quorum_without_a_leader() {
    let liveness = voter_of_three();
    assert!(!liveness.may_campaign());
    let mut following = answer(2, true);
    following.has_leader = true;
    liveness.record_answer(following);
    assert!(!liveness.may_campaign(), "there is a leader");
    let mut quiet = answer(2, true);
    quiet.quiet = true;
    liveness.record_answer(quiet);
    assert!(!liveness.may_campaign(), "it would not vote");
    liveness.record_answer(answer(2, true));
    assert!(liveness.may_campaign());
    liveness.lock().quiet_until = clock::boot() + QUIET;
    assert!(!liveness.may_campaign());
}

#[test]
fn a_peer_could_lead_if_it_answers_knows_the_time_and_has_lost_nothing() {
    let liveness = voter_of_three();
    let asked = clock::boot();
    assert_eq!(liveness.could_lead(2, asked), Err(CannotLead::Silent));
    liveness.record_answer(answer(2, false));
    assert_eq!(liveness.could_lead(2, asked), Err(CannotLead::Clock));
    liveness.record_answer(answer(2, true));
    assert_eq!(liveness.could_lead(2, asked), Ok(()));
    let mut quiet = answer(2, true);
    quiet.quiet = true;
    liveness.record_answer(quiet);
    assert_eq!(liveness.could_lead(2, asked), Err(CannotLead::Quiet));
    let later = clock::boot() + ANSWER_VALID_FOR;
    assert_eq!(liveness.could_lead(2, later), Err(CannotLead::Silent));
}

#[test]
fn a_leader_that_has_resigned_is_no_longer_reported() {
    let liveness = voter_of_three();
    liveness.record_leader_message(2);
    assert!(liveness.has_leader() && liveness.may_name_leader());
    liveness.record_resignation();
    assert!(!liveness.has_leader() && !liveness.may_name_leader());
}
