//! Who may speak and campaign, and when.

use std::path::Path;

use super::super::types::Position;
use super::*;

fn begun() -> Contact {
    let nowhere = Path::new("/nonexistent");
    let process = crate::raft::types::ProcessId::draw();
    let memory = Memory::open(nowhere, 1, process, Position::default()).unwrap();
    Contact::new(1, memory, clock::boot())
}

fn speaking() -> Contact {
    let contact = begun();
    contact.set_voters([1, 2, 3].into());
    contact.lock().quiet_until = Duration::ZERO;
    contact.lock().left_since = Duration::ZERO;
    contact
}

impl Contact {
    /// The peer's clock is so far from this node's.
    fn heard_behind(&self, peer: NodeId, by: Duration) {
        let now = clock::read_both();
        self.heard_clock(peer, now.wall.saturating_sub(by), now.boot, now.boot);
    }
}

#[test]
fn a_leader_whose_clock_is_off_falls_silent_and_does_not_campaign() {
    let contact = speaking();
    let answer = Answer {
        initialized: true,
        quiet: false,
        signs: true,
        disk: Disk::Unspecified,
        has_leader: false,
        knows_time: true,
    };
    contact.heard(2, answer);
    contact.heard_behind(2, Duration::ZERO);
    assert!(contact.may_speak(TERM_1) && contact.may_campaign());
    contact.heard_behind(2, Duration::from_secs(1));
    assert!(contact.may_speak(TERM_1), "two that differ are no majority");
    contact.heard_behind(3, Duration::from_secs(1));
    assert!(!contact.may_speak(TERM_1) && !contact.may_campaign());
    contact.heard_behind(2, Duration::ZERO);
    assert!(!contact.may_speak(TERM_1), "that leadership is over");
    assert!(contact.may_speak(TERM_2) && contact.may_campaign());
}

#[test]
fn who_does_not_know_the_time_leaves_it_to_who_does_for_a_while() {
    let contact = speaking();
    let answer = |knows_time| Answer {
        initialized: true,
        quiet: false,
        signs: true,
        disk: Disk::Unspecified,
        has_leader: false,
        knows_time,
    };
    contact.heard_behind(2, Duration::from_secs(1));
    assert_eq!(contact.known_ms(), None);
    contact.follows();
    contact.heard(2, answer(true));
    assert!(!contact.may_campaign());
    contact.heard(2, answer(false));
    assert!(contact.may_campaign(), "nobody knows it");
    contact.heard(2, answer(true));
    contact.lock().left_since = clock::boot().saturating_sub(LEFT_TO_OTHERS);
    assert!(contact.may_campaign(), "the other one cannot win");
    contact.follows();
    contact.heard_behind(2, Duration::ZERO);
    assert!(contact.may_campaign(), "it knows the time");
}

#[test]
fn a_leader_that_does_not_know_the_time_makes_room_for_one_that_does() {
    let contact = speaking();
    contact.heard_behind(2, Duration::from_secs(1));
    let answer = |knows_time| Answer {
        initialized: true,
        quiet: false,
        signs: true,
        disk: Disk::Unspecified,
        has_leader: false,
        knows_time,
    };
    contact.heard(2, answer(true));
    assert!(contact.may_speak(TERM_1), "the other one may lack its log");
    backdate(&contact, LEFT_TO_OTHERS);
    contact.acknowledged(TERM_1, 2, clock::boot());
    contact.heard(2, answer(false));
    assert!(contact.may_speak(TERM_1), "nobody knows it");
    contact.heard(2, answer(true));
    assert!(!contact.may_speak(TERM_1));
    assert!(!contact.may_campaign(), "it is left to the other one");
    // That one did not take it: this one leads on for longer.
    assert!(contact.may_speak(TERM_2));
    backdate(&contact, LEFT_TO_OTHERS);
    contact.acknowledged(TERM_2, 2, clock::boot());
    contact.heard(2, answer(true));
    assert!(contact.may_speak(TERM_2));
}

#[test]
fn a_machine_that_may_have_been_rolled_back_keeps_quiet_and_knows_no_time() {
    let contact = speaking();
    contact.heard_behind(2, Duration::ZERO);
    assert!(contact.known_ms().is_some() && contact.quiet_left().is_none());
    contact.heard_behind(2, Duration::from_secs(1));
    assert!(contact.known_ms().is_some(), "it goes on");
    contact.fall_quiet();
    assert!(contact.quiet_left().is_some());
    assert_eq!(contact.known_ms(), None);
}

fn backdate(contact: &Contact, by: Duration) {
    if let Some(leading) = &mut contact.lock().leading {
        leading.begun = leading.begun.saturating_sub(by);
        for sent in leading.acknowledged.values_mut() {
            *sent = sent.saturating_sub(by);
        }
    }
}

const TERM_1: Leadership = Leadership { term: 1, node: 1 };
const TERM_2: Leadership = Leadership { term: 2, node: 1 };

#[test]
fn nothing_is_said_in_the_quiet_second() {
    let contact = begun();
    contact.set_voters([1].into());
    assert!(!contact.may_speak(TERM_1));
}

#[test]
fn a_leader_without_a_quorum_stays_silent_in_that_leadership_only() {
    let contact = speaking();
    assert!(contact.may_speak(TERM_1));
    backdate(&contact, SILENCE_AFTER * 2);
    assert!(!contact.may_speak(TERM_1));
    contact.acknowledged(TERM_1, 2, clock::boot());
    assert!(
        !contact.may_speak(TERM_1),
        "a late acknowledgement does not revive it"
    );
    assert!(contact.may_speak(TERM_2));
    assert!(!contact.may_speak(TERM_1), "an earlier leadership is over");
}

#[test]
fn one_acknowledgement_of_three_voters_keeps_a_leader_speaking() {
    let contact = speaking();
    assert!(contact.may_speak(TERM_1));
    backdate(&contact, SILENCE_AFTER * 2);
    contact.acknowledged(TERM_1, 3, clock::boot());
    assert!(contact.may_speak(TERM_1));
}

#[test]
fn while_the_voters_are_changed_a_leader_needs_a_majority_of_both_sets() {
    let answer = Answer {
        initialized: true,
        quiet: false,
        signs: true,
        disk: Disk::Unspecified,
        has_leader: false,
        knows_time: true,
    };
    // Three of five in both cases.
    for (peers, is_quorum) in [([2, 3], false), ([2, 4], true)] {
        let contact = speaking();
        contact.set_voters(Voters::joint([1, 2, 3], [1, 4, 5]));
        assert!(contact.may_speak(TERM_1));
        backdate(&contact, SILENCE_AFTER * 2);
        for peer in peers {
            contact.heard(peer, answer);
            contact.acknowledged(TERM_1, peer, clock::boot());
        }
        assert_eq!(contact.may_campaign(), is_quorum, "{peers:?}");
        assert_eq!(contact.may_speak(TERM_1), is_quorum, "{peers:?}");
    }
}

#[test]
fn a_single_voter_is_its_own_quorum() {
    let contact = speaking();
    contact.set_voters([1].into());
    assert!(contact.may_campaign());
    assert!(contact.may_speak(TERM_1));
    backdate(&contact, SILENCE_AFTER * 2);
    assert!(contact.may_speak(TERM_1));
}

#[test]
fn a_node_that_has_lost_its_disk_neither_speaks_nor_campaigns() {
    let contact = speaking();
    contact.set_voters([1].into());
    assert!(contact.may_speak(TERM_1) && contact.may_campaign());
    contact.memory.found_lost(2, &Position::default());
    assert!(!contact.may_speak(TERM_1));
    assert!(!contact.may_campaign());
    assert!(contact.own_loss().is_some());
}

#[test]
fn a_peer_tends_for_as_long_as_it_keeps_saying_so() {
    let contact = speaking();
    contact.set_tending(true);
    assert!(contact.is_tending());
    assert!(
        !contact.a_peer_is_tending(),
        "this node itself does not count"
    );
    contact.heard_tending(2, true);
    contact.heard_tending(3, false);
    assert!(contact.a_peer_is_tending());
    contact.heard_tending(2, false);
    assert!(!contact.a_peer_is_tending());
    contact.heard_tending(2, true);
    for at in contact.lock().peers_tending.values_mut() {
        *at = at.saturating_sub(HEARD_FOR * 2);
    }
    assert!(!contact.a_peer_is_tending(), "it may have ended");
}

#[test]
fn who_hears_nobody_without_a_leader_does_not_campaign() {
    let contact = speaking();
    let answer = |has_leader| Answer {
        initialized: true,
        quiet: false,
        signs: true,
        disk: Disk::Unspecified,
        has_leader,
        knows_time: true,
    };
    assert!(!contact.may_campaign());
    contact.heard(2, answer(true));
    assert!(
        !contact.may_campaign(),
        "the leader serves: the campaign would be lost"
    );
    contact.heard(2, answer(false));
    assert!(contact.may_campaign());
    contact.lock().quiet_until = clock::boot() + QUIET;
    assert!(!contact.may_campaign());
}

#[test]
fn a_peer_could_lead_if_it_answers_knows_the_time_and_has_lost_nothing() {
    let contact = speaking();
    let answer = |knows_time| Answer {
        initialized: true,
        quiet: false,
        signs: true,
        disk: Disk::Unspecified,
        has_leader: true,
        knows_time,
    };
    let asked = clock::boot();
    assert_eq!(contact.could_lead(2, asked), Err(Unfit::Silent));
    contact.heard(2, answer(false));
    assert_eq!(contact.could_lead(2, asked), Err(Unfit::Clock));
    contact.heard(2, answer(true));
    assert_eq!(contact.could_lead(2, asked), Ok(()));
    let quiet = Answer {
        quiet: true,
        ..answer(true)
    };
    contact.heard(2, quiet);
    assert_eq!(contact.could_lead(2, asked), Err(Unfit::Quiet));
    let later = clock::boot() + HEARD_FOR;
    assert_eq!(contact.could_lead(2, later), Err(Unfit::Silent));
}

#[test]
fn who_is_told_that_the_leader_resigned_has_none() {
    let contact = speaking();
    contact.follows();
    assert!(contact.has_leader() && contact.may_name_leader());
    contact.leader_resigned();
    assert!(!contact.has_leader() && !contact.may_name_leader());
}
