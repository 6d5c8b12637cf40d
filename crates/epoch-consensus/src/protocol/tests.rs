//! When a node may lead and campaign.

use epoch_machine::Leadership;

use super::election::Campaign;
use super::*;
use crate::clock;
use crate::test_node::{ms, new_detector};
use crate::timing::{SILENCE_AFTER, TURN};
use crate::types::DiskPosition;

const TERM_1: Leadership = Leadership { term: 1, node: 1 };
const TERM_2: Leadership = Leadership { term: 2, node: 1 };
const SECOND: Duration = Duration::from_secs(1);

/// A voter of three whose process has just started.
fn started(me: NodeId) -> Protocol {
    let (boot, wall) = (ms(100_000), ms(1_800_000_000_000));
    let detector = new_detector(me, DiskPosition::default());
    let mut protocol = Protocol::new(detector, Timing::default(), boot);
    protocol.voters = [1, 2, 3].into();
    protocol.advance(Reading { boot, wall });
    protocol
}

/// One that has run for a while, and has heard of nobody.
fn voter(me: NodeId) -> Protocol {
    let mut protocol = started(me);
    protocol.wait(QUIET + DEFER_FOR);
    protocol
}

impl Protocol {
    fn wait(&mut self, time: Duration) {
        let (boot, wall) = (self.now.boot + time, self.now.wall + time);
        self.advance(Reading { boot, wall });
    }

    /// A ping is answered at once. Unless `change` says otherwise, the peer has no leader, knows
    /// the time, and has this node's clock.
    fn hears(&mut self, node: NodeId, change: impl FnOnce(&mut PingResponse)) {
        let mut answer = PingResponse {
            node,
            knows_time: true,
            wall_ms: clock::ms(self.now.wall),
            ..PingResponse::default()
        };
        change(&mut answer);
        self.on_answer(&answer, self.now.boot);
    }

    fn hears_a_clock_behind(&mut self, node: NodeId, knows_time: bool) {
        self.hears(node, |it| {
            (it.wall_ms, it.knows_time) = (it.wall_ms - 1_000, knows_time);
        });
    }

    fn acknowledged_now(&mut self, leadership: Leadership, voter: NodeId) {
        self.on_acknowledged(leadership, voter, self.now.boot);
    }
}

#[test]
fn a_node_whose_clock_is_off_neither_leads_nor_campaigns() {
    let mut node = voter(1);
    node.hears(2, |_| ());
    assert!(node.may_lead(TERM_1) && node.may_campaign());
    node.hears_a_clock_behind(2, true);
    assert!(node.may_lead(TERM_1), "two that differ are no majority");
    node.hears_a_clock_behind(3, true);
    assert!(!node.may_lead(TERM_1) && !node.may_campaign());
    node.hears(2, |_| ());
    assert!(!node.may_lead(TERM_1), "that leadership is over");
    assert!(node.may_lead(TERM_2) && node.may_campaign());
}

#[test]
fn a_node_without_the_time_defers_its_campaign_to_one_that_knows_it() {
    let mut node = voter(1);
    node.on_leader_message(2);
    node.hears_a_clock_behind(2, true);
    assert_eq!(node.time().known, None);
    assert!(!node.may_campaign());
    node.hears_a_clock_behind(2, false);
    assert!(node.may_campaign(), "nobody knows it");
    node.wait(DEFER_FOR);
    node.hears_a_clock_behind(2, true);
    assert!(node.may_campaign(), "the other one cannot win");
    node.on_leader_message(2);
    node.hears(2, |_| ());
    assert!(node.may_campaign(), "it knows the time");
}

#[test]
fn a_leader_without_the_time_yields_to_a_voter_that_knows_it() {
    let mut node = voter(1);
    node.hears_a_clock_behind(2, true);
    assert!(node.may_lead(TERM_1), "the other one may lack its log");
    node.wait(DEFER_FOR);
    node.acknowledged_now(TERM_1, 2);
    node.hears_a_clock_behind(2, false);
    assert!(node.may_lead(TERM_1), "nobody knows it");
    node.hears_a_clock_behind(2, true);
    assert!(!node.may_lead(TERM_1));
    assert!(!node.may_campaign(), "it is left to the other one");
    // The other node did not take over, so this one now leads for longer.
    assert!(node.may_lead(TERM_2));
    node.wait(DEFER_FOR);
    node.acknowledged_now(TERM_2, 2);
    node.hears_a_clock_behind(2, true);
    assert!(node.may_lead(TERM_2));
}

#[test]
fn a_vm_rollback_restarts_the_quiet_second_and_discards_the_time() {
    let mut node = voter(1);
    node.hears(2, |_| ());
    assert!(node.time().known.is_some() && !node.is_quiet());
    node.hears_a_clock_behind(2, true);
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
        node.hears(2, |_| ());
        assert!(!node.may_lead(TERM_1) && !node.may_campaign());
        assert_eq!(node.check_may_send(2), Err(Forbidden::Quiet));
        node.wait(ms(1));
        assert!(node.may_campaign());
        assert_eq!(node.check_may_send(2), Ok(()));
        let wall = node.now.wall + SECOND;
        node.advance(Reading { wall, ..node.now });
    }
}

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
fn a_slow_answer_does_not_count() {
    let mut node = voter(1);
    let sent = node.now.boot;
    node.wait(ANSWER_COUNTS_FOR - ms(1));
    assert_eq!(node.check_in_time(sent), Ok(()));
    node.wait(ms(1));
    assert_eq!(node.check_in_time(sent), Err(Forbidden::Late));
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
            node.hears(peer, |_| ());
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

#[test]
fn a_leader_is_dead_if_it_was_found_down_after_its_last_message() {
    let mut node = voter(1);
    let before = node.now.boot;
    node.on_leader_message(2);
    node.wait(LEADER_LIVE + ms(1));
    node.on_down(2, before);
    node.on_down(3, node.now.boot);
    assert!(!node.is_leader_dead(), "it has started since");
    node.on_down(2, node.now.boot);
    assert!(node.is_leader_dead());
    node.on_resignation();
    assert!(!node.is_leader_dead());
}

/// How long after leader 2's last message node `me` campaigns, if all answer its pings.
fn campaigns_after(me: NodeId, leader_is_down: bool) -> Duration {
    let mut node = voter(me);
    let silent_since = node.now.boot;
    node.on_leader_message(2);
    loop {
        node.wait(ms(1));
        for peer in (1..=3).filter(|peer| *peer != me) {
            node.hears(peer, |it| it.quiet = leader_is_down && peer == 2);
        }
        if node.campaign().0 == Campaign::Begin {
            assert_eq!(node.campaign().0, Campaign::AfterTimeout, "one turn");
            return node.since(silent_since);
        }
    }
}

#[test]
fn voters_campaign_in_turn_and_sooner_if_the_leader_is_down() {
    let lease = Timing::default().lease() + Timing::default().heartbeat();
    assert_eq!(campaigns_after(1, false), lease);
    assert_eq!(campaigns_after(3, false), lease + TURN * 2);
    assert_eq!(campaigns_after(1, true), LEADER_LIVE);
    assert_eq!(campaigns_after(3, true), LEADER_LIVE + TURN);
}

#[test]
fn a_node_that_has_voted_skips_its_turn() {
    let mut node = started(1);
    node.wait(QUIET);
    assert_eq!(node.campaign().0, Campaign::AskPeers);
    node.on_vote_granted();
    assert_eq!(node.campaign().0, Campaign::Wait);
    node.hears(2, |_| ());
    assert_eq!(node.campaign().0, Campaign::AfterTimeout);
}

#[test]
fn a_campaign_needs_a_reachable_quorum_without_a_leader() {
    let mut node = voter(1);
    assert!(!node.may_campaign());
    node.hears(2, |it| it.has_leader = true);
    assert!(!node.may_campaign(), "there is a leader");
    node.hears(2, |it| it.quiet = true);
    assert!(!node.may_campaign(), "it would not vote");
    node.hears(2, |_| ());
    assert!(node.may_campaign());
    node.wait(ANSWER_VALID_FOR + ms(1));
    assert!(!node.may_campaign(), "it may have ended");
}

#[test]
fn a_peer_could_lead_if_it_answers_knows_the_time_and_has_lost_nothing() {
    let mut node = voter(1);
    let asked = node.now.boot;
    assert_eq!(node.could_lead(2, asked), Err(CannotLead::Silent));
    node.hears(2, |it| it.knows_time = false);
    assert_eq!(node.could_lead(2, asked), Err(CannotLead::Clock));
    node.hears(2, |_| ());
    assert_eq!(node.could_lead(2, asked), Ok(()));
    node.hears(2, |it| it.quiet = true);
    assert_eq!(node.could_lead(2, asked), Err(CannotLead::Quiet));
    assert_eq!(node.could_lead(2, asked + ms(1)), Err(CannotLead::Silent));
}

#[test]
fn a_leader_that_has_resigned_is_no_longer_reported() {
    let mut node = voter(1);
    node.on_leader_message(2);
    assert!(node.has_leader() && node.may_name_leader());
    node.on_resignation();
    assert!(!node.has_leader() && !node.may_name_leader());
}
