//! These tests cover the renewal tables together with the recovery, without a network.

use std::collections::BTreeSet;
use std::time::Duration;

use epoch_core::NodeId;
use epochd_machine::{Leadership, SessionKey, StateEvent};

use super::answers::{RecoveryAnswer, last_renewed};
use super::sequence::UpdateSequence;
use super::source::RenewalSource;
use super::table::{Filling, RenewalTable, Transit, UpdateResult};
use crate::leases::test_values::{SESSION, ms, ttl};

const OTHER: SessionKey = SessionKey {
    index: 8,
    ..SESSION
};
const FIRST: RenewalSource = RenewalSource {
    leadership: Leadership { term: 3, node: 3 },
    membership: 2,
};
const SEQUENCE: UpdateSequence = UpdateSequence {
    number: 1,
    after_answer: false,
};

/// The send and arrival times of an update without delay.
fn at(at: u64) -> Transit {
    transit(at, at)
}

fn transit(sent: u64, arrived: u64) -> Transit {
    Transit {
        sent: ms(sent),
        arrived: ms(arrived),
    }
}

fn stored_at(time: u64) -> RenewalTable {
    let mut renewals = RenewalTable::new(ms(0));
    let stored = renewals.store_update(FIRST, SEQUENCE, true, &[(SESSION, ms(time))], at(time));
    assert_eq!(stored, UpdateResult::Stored);
    renewals
}

fn next(term: u64) -> Leadership {
    Leadership { term, node: 2 }
}

fn source(term: u64) -> RenewalSource {
    let leadership = next(term);
    RenewalSource {
        leadership,
        ..FIRST
    }
}

fn of_three(asked: &BTreeSet<NodeId>) -> bool {
    asked.len() >= 2
}

fn from(node: NodeId, renewals: &mut RenewalTable) -> RecoveryAnswer {
    renewals.answer_recovery(node, next(4), ms(9_000)).unwrap()
}

#[test]
fn a_node_asks_each_new_source_for_a_whole_update() {
    let mut renewals = RenewalTable::new(ms(0));
    let mut other_members = FIRST;
    other_members.membership = 9;
    for (source, whole, result, known) in [
        (FIRST, false, UpdateResult::WantsWhole, 0),
        (FIRST, true, UpdateResult::Stored, 1),
        (FIRST, false, UpdateResult::Stored, 1),
        (other_members, false, UpdateResult::WantsWhole, 1),
    ] {
        let stored = renewals.store_update(source, SEQUENCE, whole, &[(SESSION, ms(10))], at(10));
        assert_eq!((stored, renewals.whole().len()), (result, known));
    }
}

#[test]
fn updates_that_arrive_late_never_make_a_renewal_earlier() {
    let mut renewals = stored_at(20);
    renewals.store_update(FIRST, SEQUENCE, false, &[(SESSION, ms(10))], at(30));
    renewals.store_update(FIRST, SEQUENCE, true, &[(SESSION, ms(15))], at(30));
    assert_eq!(renewals.whole(), [(SESSION, ms(20))]);
}

#[test]
fn once_a_new_leader_has_asked_nothing_is_stored_for_an_earlier_one() {
    let mut renewals = stored_at(20);
    assert!(renewals.answer_recovery(1, next(4), ms(9_000)).is_some());
    let stored = renewals.store_update(FIRST, SEQUENCE, false, &[(SESSION, ms(30))], at(30));
    assert_eq!(stored, UpdateResult::Superseded);
    assert!(renewals.answer_recovery(1, next(3), ms(9_000)).is_none());
}

#[test]
fn the_latest_renewal_that_any_has_stored_counts_and_the_time_without_a_leader_does_not() {
    let mut one = stored_at(1_000);
    let mut other = stored_at(2_000);
    let answers = vec![from(1, &mut one), from(2, &mut other)];
    let renewed = last_renewed(&answers, of_three, FIRST, ms(5_000));
    // The last update was 3 s ago. The leader may have served for the first half second of that.
    assert_eq!(renewed[&SESSION], ms(2_000 + 2_500));
}

#[test]
fn a_message_that_waited_does_not_shorten_the_time_without_a_leader() {
    // The leader's clock is 7 s behind.
    let mut renewals = RenewalTable::new(ms(0));
    for (sent, arrives) in [(1_000, 8_050), (1_500, 8_510), (2_000, 9_020)] {
        let renewed = [(SESSION, ms(8_000))];
        renewals.store_update(FIRST, SEQUENCE, true, &renewed, transit(sent, arrives));
    }
    // This update arrives after the process was stopped for 6 s.
    renewals.store_update(FIRST, SEQUENCE, false, &[], transit(2_100, 15_000));
    let recovered = from(2, &mut renewals);
    assert_eq!(recovered.source_alive, ms(9_120));
    let answers = [recovered, from(1, &mut stored_at(1))];
    let renewed = last_renewed(&answers, of_three, FIRST, ms(15_110));
    assert_eq!(renewed[&SESSION], ms(8_000 + 5_490));
}

#[test]
fn clocks_that_drift_apart_do_not_make_messages_look_delayed() {
    let mut renewals = stored_at(0);
    for step in 1..=10_000 {
        // This node's clock gains 100 ppm: 10 s in all.
        let times = transit(step * 10_000, step * 10_001);
        renewals.store_update(FIRST, SEQUENCE, false, &[], times);
    }
    assert_eq!(from(2, &mut renewals).source_alive, ms(10_000 * 10_001 - 1));
}

#[test]
fn sessions_count_as_renewed_at_a_restart_if_the_majority_needs_that_node() {
    let mut whole = stored_at(1_000);
    let mut restarted = RenewalTable::new(ms(1_300));
    let mut answers = vec![from(1, &mut whole), from(2, &mut restarted)];
    let renewed = last_renewed(&answers, of_three, FIRST, ms(1_400));
    assert_eq!(renewed[&SESSION], ms(1_300));
    answers.push(from(3, &mut stored_at(1_000)));
    let renewed = last_renewed(&answers, of_three, FIRST, ms(1_400));
    assert_eq!(renewed[&SESSION], ms(1_000), "the others are a majority");
}

/// Returns the time at which the session counts as renewed. The majority consists of `informed`,
/// and of a node that restarted at 1.3 s.
fn beside_a_restarted_node(informed: RecoveryAnswer) -> Duration {
    let restarted = from(2, &mut RenewalTable::new(ms(1_300)));
    last_renewed(&[informed, restarted], of_three, FIRST, ms(1_600))[&SESSION]
}

#[test]
fn a_restart_renews_nothing_if_a_follower_has_every_update_from_before_it() {
    for (updates, renewed) in [
        ([(2, 1_200), (3, 1_400), (4, 1_500)], 1_000),
        // The follower cannot rule out that an update 5 was sent before the restart.
        ([(2, 1_100), (3, 1_200), (4, 1_500)], 1_300),
        // Update 2 is missing.
        ([(3, 1_200), (4, 1_400), (5, 1_500)], 1_200),
        ([(3, 1_350), (4, 1_400), (5, 1_500)], 1_300),
    ] {
        let mut follower = stored_at(1_000);
        for (number, arrives) in updates {
            let sequence = UpdateSequence {
                number,
                after_answer: true,
            };
            follower.store_update(FIRST, sequence, false, &[], at(arrives));
        }
        let found = beside_a_restarted_node(from(1, &mut follower));
        assert_eq!(found, ms(renewed), "{updates:?}");
    }
}

#[test]
fn a_restart_renews_nothing_if_the_last_leader_answers() {
    let mut leader = RenewalTable::new(ms(0));
    leader.lead(FIRST);
    leader.fill_own(FIRST.leadership, &[(SESSION, ms(1_000))], true);
    assert!(leader.store_own(FIRST, &[], ms(1_200)));
    assert_eq!(beside_a_restarted_node(from(3, &mut leader)), ms(1_000));
}

#[test]
fn nothing_is_known_without_a_majority_and_an_update_of_the_last_leader() {
    let mut one = stored_at(1_000);
    let mut answers = vec![from(1, &mut one), from(2, &mut one)];
    let last = source(4);
    assert!(last_renewed(&answers, of_three, last, ms(1_000)).is_empty());
    answers.pop();
    assert!(last_renewed(&answers, of_three, FIRST, ms(1_000)).is_empty());
}

#[test]
fn a_node_passes_over_its_own_leaderships_that_never_served() {
    let first = FIRST.leadership;
    let led = [next(7), next(5), first];
    let elected = |mut renewals: RenewalTable, leadership: Leadership| {
        renewals.on_elected(leadership);
        let node = leadership.node;
        renewals.on_elected(Leadership { term: 9, node });
        renewals
    };
    let after_restart = |term| elected(RenewalTable::new(ms(0)), next(term)).last_to_serve(&led);
    let mut renewals = elected(stored_at(20), next(5));
    assert_eq!(renewals.last_to_serve(&led), Some(first));
    assert_eq!(renewals.last_to_serve(&led[..2]), None);
    assert_eq!(after_restart(5), Some(first));
    // A restarted process cannot know which leaderships have served. That holds for this node's
    // leaderships from before the restart, and for those of other nodes.
    assert_eq!(after_restart(7), Some(next(5)));
    let other = elected(stored_at(20), Leadership { term: 4, node: 1 });
    assert_eq!(other.last_to_serve(&led), Some(next(7)));

    renewals.lead(source(5));
    assert_eq!(renewals.last_to_serve(&led), Some(next(5)));
    renewals.lead(source(7));
    // An earlier leadership that starts serving late must not displace a newer one in the result.
    renewals.lead(source(5));
    assert_eq!(renewals.last_to_serve(&led), Some(next(7)));
}

#[test]
fn nothing_is_known_if_a_later_leadership_than_the_last_has_served() {
    let later = source(4);
    let mut other = stored_at(1_000);
    other.store_update(later, SEQUENCE, true, &[(SESSION, ms(1_100))], at(1_100));
    let answers = [from(1, &mut stored_at(1_000)), from(3, &mut other)];
    assert!(last_renewed(&answers, of_three, FIRST, ms(1_200)).is_empty());
}

#[test]
fn sessions_come_and_go_with_the_log() {
    let mut renewals = stored_at(20);
    for session in [SESSION, OTHER] {
        let ttl = ttl(1_000);
        let new = true;
        renewals.on_event(&StateEvent::SessionOpened { session, ttl, new }, ms(50));
    }
    assert_eq!(renewals.whole(), [(SESSION, ms(20)), (OTHER, ms(50))]);
    let session = SESSION;
    let expired = true;
    renewals.on_event(&StateEvent::SessionEnded { session, expired }, ms(60));
    assert_eq!(renewals.whole(), [(OTHER, ms(50))]);
}

#[test]
fn a_renewal_counts_that_was_stored_under_a_membership_that_was_never_committed() {
    let later = RenewalSource {
        membership: 9,
        ..FIRST
    };
    let mut one = stored_at(1_000);
    let mut other = stored_at(1_000);
    one.store_update(later, SEQUENCE, true, &[(SESSION, ms(2_000))], at(2_000));
    one.store_update(FIRST, SEQUENCE, true, &[(SESSION, ms(1_000))], at(2_000));
    let answers = [from(1, &mut one), from(2, &mut other)];
    let renewed = last_renewed(&answers, of_three, FIRST, ms(2_000));
    assert_eq!(renewed[&SESSION], ms(2_000));
}

#[test]
fn a_node_answers_as_if_just_restarted_until_it_has_every_piece_in_order() {
    let mut renewals = RenewalTable::new(ms(0));
    let start = Filling {
        begun_by: 1,
        after: None,
    };
    renewals.begin_pieces(FIRST, 1);
    assert_eq!(
        renewals.store_update(FIRST, SEQUENCE, false, &[], at(10)),
        UpdateResult::Stored
    );
    let second = Filling {
        after: Some(SESSION),
        ..start
    };
    for stale in [
        second,
        Filling {
            begun_by: 0,
            ..start
        },
    ] {
        renewals.fill(FIRST, stale, &[], None);
    }
    renewals.fill(FIRST, start, &[(SESSION, ms(5))], Some(SESSION));
    let early = from(1, &mut renewals.clone());
    assert_eq!(
        (early.source, early.begun, early.renewed),
        (None, ms(9_000), vec![])
    );
    renewals.fill(FIRST, second, &[(OTHER, ms(6))], None);
    let answer = from(1, &mut renewals);
    assert_eq!((answer.source, answer.renewed.len()), (Some(FIRST), 2));
}

#[test]
fn a_new_leader_can_recover_later_pages_after_its_first_update() {
    let mut renewals = RenewalTable::new(ms(0));
    let all = [1, 2, 3].map(|index| (SessionKey { index, ..SESSION }, ms(index)));
    renewals.store_update(FIRST, SEQUENCE, true, &all, at(10));
    let first = from(1, &mut renewals);
    assert_eq!((&first.renewed[..], first.has_more), (&all[..2], true));
    renewals.begin_pieces(source(4), 1);
    assert_eq!(
        renewals.page(FIRST, Some(all[1].0)),
        Some((vec![all[2]], false))
    );
    assert_eq!(renewals.page(source(4), None), None);
}
