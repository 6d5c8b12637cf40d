//! This file tests when a node campaigns, and which node writes the log's first entry.

use super::*;

#[test]
fn a_campaign_needs_a_reachable_quorum_without_a_leader() {
    let mut node = voter(1);
    assert!(!node.may_campaign());
    node.gets_answer(2, |answer| answer.has_leader = true);
    assert!(!node.may_campaign(), "there is a leader");
    node.gets_answer(2, |answer| answer.quiet = true);
    assert!(!node.may_campaign(), "it would not vote");
    node.gets_answer(2, |answer| answer.last_log_id = encode(&log_id(1, 1)).ok());
    assert!(!node.may_campaign(), "its log is longer");
    node.gets_answer(2, |answer| {
        answer.flush_us = Some(clock::us(FLUSH_HANGS_AFTER))
    });
    assert!(!node.may_campaign(), "its disk hangs");
    node.gets_answer(2, |_| ());
    assert!(node.may_campaign());
    node.wait(ANSWER_VALID_FOR + ms(1));
    assert!(!node.may_campaign(), "it may have ended");
}

#[test]
fn voters_campaign_in_turn_and_sooner_if_the_leader_is_down() {
    let turn_of = |me, change: fn(&mut PingResponse)| {
        let mut node = voter(me);
        node.follows(2);
        node.campaigns_after(change)
    };
    let lease = Timing::default().lease() + LEASES_APART;
    assert_eq!(turn_of(1, |_| ()), lease);
    assert_eq!(turn_of(3, |_| ()), lease + TURN * 2);
    assert_eq!(
        turn_of(1, |answer| answer.quiet = answer.node == 2),
        LEADER_LIVE_FOR
    );
    assert_eq!(
        turn_of(3, |answer| answer.quiet = answer.node == 2),
        LEADER_LIVE_FOR + TURN
    );
    let longer_log = |answer: &mut PingResponse| {
        answer.last_log_id = encode(&log_id(1, 1)).ok().filter(|_| answer.node == 3);
    };
    assert_eq!(turn_of(1, longer_log), lease + TURN);
    let slow_disks = |answer: &mut PingResponse| answer.flush_us = Some(400_000);
    assert_eq!(turn_of(3, slow_disks), lease + (TURN + ms(800)) * 2);
}

#[test]
fn the_turns_stay_apart_when_slow_flushes_are_forgotten() {
    let flush = ms(1_200);
    let turn_of = |me| {
        let mut node = voter(me);
        node.on_campaign();
        node.wait(flush);
        node.flushes_in(flush);
        // The disk has recovered.
        let idle = node.now.boot + crate::timing::LOG_IDLE_AFTER;
        while node.disk.flushes.begin_probe_if_due(idle) {
            node.disk.flushes.on_probed(idle);
        }
        node.campaigns_after(|_| ())
    };
    assert_eq!(turn_of(1), FLUSH_COUNTS_FOR);
    assert!(turn_of(2) > FLUSH_COUNTS_FOR + flush * 2);
}

#[test]
fn a_pause_of_this_process_does_not_count_against_its_leader() {
    let mut node = voter(1);
    node.follows(2);
    node.campaign();
    node.wait(SECOND);
    assert!(node.campaigns_after(|_| ()) > Timing::default().lease());
}

#[test]
fn the_time_out_of_an_election_grows_with_each_failure_and_with_the_flush() {
    let mut node = voter(1);
    node.on_vote_granted(Leadership { term: 1, node: 2 });
    let waits = [(); 6].map(|()| node.campaigns_after(|_| ()).as_millis());
    assert_eq!(waits, [300, 300, 600, 1_200, 2_400, 2_400]);
    node.flushes_in(ms(100));
    assert_eq!(node.campaigns_after(|_| ()), ms(3_000));
}

#[test]
fn the_first_entry_is_written_only_beside_peers_without_later_entries() {
    let may_initialize = |last: Option<LogId>| {
        let mut node = voter(2);
        node.gets_answer(3, |answer| {
            answer.last_log_id = last.map(|id| encode(&id).unwrap());
        });
        let while_reachable = node.may_initialize();
        node.wait(SECOND * 60);
        (while_reachable, node.may_initialize())
    };
    assert_eq!(may_initialize(None), (true, true));
    let first = Some(LogId::default());
    assert_eq!(may_initialize(first), (false, true));
    let later = Some(log_id(1, 1));
    assert_eq!(may_initialize(later), (false, false));
}

#[test]
fn the_first_entry_is_left_to_a_lower_id_only_for_some_turns() {
    let mut node = voter(2);
    node.gets_answer(1, |_| ());
    for _ in 0..=FIRST_ENTRY_DEFERRED_TURNS {
        assert!(!node.may_initialize());
        node.on_campaign();
    }
    assert!(node.may_initialize());
}
