//! This file tests how slow disks are detected, and how time-outs allow for them.

use super::*;

#[test]
fn a_disk_is_slow_only_beside_a_voter_that_could_lead_a_much_faster_majority() {
    for (own_ms, reported_ms, knows_time, is_slow) in [
        (600, (Some(2), Some(2)), true, true),
        (600, (Some(2), Some(2)), false, false),
        (500, (Some(2), Some(2)), true, false),
        (9_000, (Some(2), None), true, false),
        (4_000, (Some(2), Some(1_200)), true, false),
        (6_000, (Some(2), Some(1_200)), true, true),
    ] {
        let mut node = voter(1);
        node.flushes_in(ms(own_ms));
        node.gets_answer(2, |answer| {
            let in_us = |ms: Option<u64>| ms.map(|ms| ms * 1_000);
            answer.flush_us = in_us(reported_ms.0);
            answer.flush_without_you_us = in_us(reported_ms.1);
            answer.knows_time = knows_time;
        });
        assert_eq!(node.has_slow_disk(), is_slow, "{own_ms} {reported_ms:?}");
        assert_eq!(node.may_campaign(), !is_slow, "{own_ms} {reported_ms:?}");
    }
}

#[test]
fn a_node_reports_the_fastest_majority_that_it_reaches_without_the_asking_one() {
    let mut node = voter(1);
    node.voters = [1, 2, 3, 4, 5].into();
    node.flushes_in(ms(5));
    for (peer, flush_ms, without_2) in
        [(2, 1, None), (3, 1, None), (4, 9, Some(9)), (5, 2, Some(5))]
    {
        node.gets_answer(peer, |answer| answer.flush_us = Some(flush_ms * 1_000));
        assert_eq!(node.flush_without(2), without_2.map(ms), "{peer}");
    }
}

#[test]
fn time_outs_allow_for_the_slowest_disk_that_a_majority_needs() {
    let mut node = voter(1);
    node.voters = [1, 2, 3, 4, 5].into();
    node.gets_answer(2, |answer| answer.flush_us = Some(1_000));
    node.gets_answer(3, |answer| answer.flush_us = Some(3_000_000));
    assert_eq!(node.commit_time(), ms(3_000));
    node.gets_answer(4, |answer| answer.flush_us = Some(2_000));
    assert_eq!(node.commit_time(), ms(2));
}

#[test]
fn a_peer_that_is_silent_or_whose_disk_hangs_is_not_working() {
    let mut node = voter(1);
    node.gets_answer(2, |_| ());
    node.gets_answer(3, |answer| {
        answer.flush_us = Some(clock::us(FLUSH_HANGS_AFTER))
    });
    assert_eq!([2, 3].map(|peer| node.is_working(peer)), [true, false]);
    node.wait(SECOND * 5);
    assert!(!node.is_working(2));
}

#[test]
fn a_probe_costs_the_lead_only_if_it_hangs_and_the_others_do_not() {
    let mut node = voter(1);
    node.wait(crate::timing::PROBE_DISK_AFTER);
    assert!(node.disk.flushes.begin_probe_if_due(node.now.boot));
    node.wait(SECOND);
    assert_eq!(node.disk.flushes.usual_time(node.now.boot), Some(SECOND));
    assert_eq!(node.own_flush(), SECOND);
    let is_slow_beside = |node: &mut Protocol, flush: Duration| {
        let flush_us = Some(clock::us(flush));
        node.gets_answer(2, |answer| {
            answer.flush_us = flush_us;
            answer.flush_without_you_us = flush_us;
        });
        node.has_slow_disk()
    };
    assert!(!is_slow_beside(&mut node, ms(2)));
    node.wait(FLUSH_HANGS_AFTER);
    assert!(is_slow_beside(&mut node, ms(2)));
    assert!(!is_slow_beside(&mut node, SECOND * 5));
    node.flushes_in(ms(2));
    assert_eq!(node.own_flush(), ms(2));
    node.disk.flushes.on_probed(node.now.boot);
    assert_eq!(node.disk.flushes.usual_time(node.now.boot), Some(ms(2)));
}
