//! This file tests what happens to a leader that cannot replicate.

use super::*;

/// Returns how long a leader with an uncommitted entry keeps leading, up to a minute, if its peers
/// answer as `change` specifies.
fn resigns_after(
    change: impl Fn(&mut PingResponse),
    catches_up: bool,
) -> (Protocol, Option<Duration>) {
    resigns_in(1, voter(1), change, catches_up)
}

/// Like `resigns_after`, in a later term. The leadership's first entry is committed.
fn resigns_in(
    term: u64,
    mut node: Protocol,
    change: impl Fn(&mut PingResponse),
    catches_up: bool,
) -> (Protocol, Option<Duration>) {
    let begun = node.now.boot;
    let leadership = Leadership { term, ..TERM_1 };
    let entry = |index| Some(LogId::new(LeaderId::new(term, 1), index));
    node.disk.last_log_id = entry(5);
    assert!(node.may_lead(leadership));
    while node.since(begun) < SECOND * 60 {
        for peer in [2, 3] {
            node.acknowledged_now(leadership, peer);
            node.gets_answer(peer, |answer| {
                answer.flush_us = Some(0);
                answer.flush_without_you_us = Some(0);
                change(answer);
            });
        }
        let progress: BTreeMap<_, _> = catches_up
            .then_some((2, node.now.boot))
            .into_iter()
            .collect();
        if node.check_stuck(leadership, entry(4), &progress).is_some() {
            let after = node.since(begun);
            return (node, Some(after));
        }
        node.wait(ms(100));
    }
    (node, None)
}

#[test]
fn a_leader_whose_entries_get_nowhere_resigns_and_lets_the_others_campaign_first() {
    let (mut node, after) = resigns_after(|_| (), false);
    assert_eq!(after, Some(STUCK_AFTER));
    node.give_up(TERM_1);
    let has_a_majority = |answer: &mut PingResponse| answer.flush_without_you_us = Some(0);
    assert_eq!(node.campaigns_after(has_a_majority), STUCK_AFTER);
}

#[test]
fn its_next_leadership_gets_twice_as_long() {
    let (mut node, _) = resigns_after(|_| (), false);
    node.give_up(TERM_1);
    assert_eq!(resigns_in(2, node, |_| (), false).1, Some(STUCK_AFTER * 2));
}

#[test]
fn its_next_leadership_is_reported_as_stuck_just_as_soon() {
    let (mut node, _) = resigns_after(|_| (), false);
    node.give_up(TERM_1);
    let next = Leadership { term: 2, ..TERM_1 };
    assert!(node.may_lead(next) && !node.is_stuck());
    node.on_renewals(next, node.now.boot - STUCK_AFTER, false);
    assert_eq!(node.check_stuck(next, None, &BTreeMap::new()), None);
    assert!(node.is_stuck());
}

#[test]
fn it_stays_for_slow_disks_for_a_voter_that_catches_up_and_if_nobody_could_do_better() {
    let hung = resigns_after(|answer| answer.flush_us = Some(60_000_000), false);
    let catching_up = resigns_after(|_| (), true);
    let needed = resigns_after(|answer| answer.flush_without_you_us = None, false);
    let others_hang = resigns_after(
        |answer| answer.flush_without_you_us = Some(60_000_000),
        false,
    );
    let judged =
        [hung, catching_up, needed, others_hang].map(|(node, after)| (after, node.is_stuck()));
    assert_eq!(
        judged,
        [(None, false), (None, false), (None, true), (None, true)]
    );
}

#[test]
fn a_leader_whose_renewals_reach_no_majority_is_stuck_until_one_does() {
    let mut node = voter(1);
    assert!(node.may_lead(TERM_1));
    for (has_majority, is_stuck) in [(false, true), (true, false)] {
        node.on_renewals(TERM_1, node.now.boot - STUCK_AFTER, has_majority);
        node.check_stuck(TERM_1, None, &BTreeMap::new());
        assert_eq!(node.is_stuck(), is_stuck);
    }
}
