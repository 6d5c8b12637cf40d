//! When a node may lead and campaign.

use super::election::Campaign;
use super::*;
use crate::clock;
use crate::test_node::{log_id, ms, new_detector};
use crate::timing::{
    FLUSH_COUNTS_FOR, FLUSH_HANGS_AFTER, LEADER_LIVE, LEASES_APART, SILENCE_AFTER, STUCK_AFTER,
    TURN, VOTE_COUNTS_FOR, VOTES_APART_MAX,
};
use crate::types::{DiskPosition, LeaderId};
use crate::wire::encode;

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

    fn follows(&mut self, node: NodeId) {
        self.on_leader_message(Leadership { term: 1, node });
    }

    fn flushes_in(&mut self, time: Duration) {
        self.disk.flushes.on_queued(self.now.boot - time);
        self.disk.flushes.on_flushed(self.now.boot);
        self.disk.flushes.on_done(self.now.boot);
    }

    /// How long it takes until this node campaigns, if all peers answer its pings like this.
    fn campaigns_after(&mut self, change: impl Fn(&mut PingResponse)) -> Duration {
        let (me, begun) = (self.me, self.now.boot);
        while self.campaign().0 != Campaign::Begin {
            self.wait(ms(1));
            (1..=3)
                .filter(|it| *it != me)
                .for_each(|it| self.hears(it, &change));
        }
        self.since(begun)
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
    node.follows(2);
    node.hears_a_clock_behind(2, true);
    assert_eq!(node.time().known, None);
    assert!(!node.may_campaign());
    node.hears_a_clock_behind(2, false);
    assert!(node.may_campaign(), "nobody knows it");
    node.wait(DEFER_FOR);
    node.hears_a_clock_behind(2, true);
    assert!(node.may_campaign(), "the other one cannot win");
    node.follows(2);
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
fn a_node_stops_naming_its_leader_when_it_learns_of_its_loss() {
    let mut node = voter(1);
    node.follows(2);
    assert_eq!(node.named_leader(), Some(2));
    node.rollback.mark_self_lost(3, &DiskPosition::default());
    assert_eq!(node.named_leader(), None);
}

#[test]
fn a_leaders_lease_is_shorter_if_it_was_found_down_after_its_last_message() {
    let mut node = voter(1);
    let before = node.now.boot;
    node.follows(2);
    assert!(!node.keeps_leader_against(2), "it has stepped down");
    node.wait(LEADER_LIVE);
    node.on_down(2, before);
    node.on_down(3, node.now.boot);
    assert!(node.keeps_leader_against(3), "it has started since");
    node.on_down(2, node.now.boot);
    assert!(!node.keeps_leader_against(3));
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
    assert_eq!(turn_of(1, |it| it.quiet = it.node == 2), LEADER_LIVE);
    assert_eq!(turn_of(3, |it| it.quiet = it.node == 2), LEADER_LIVE + TURN);
    let longer_log = |it: &mut PingResponse| {
        it.last_log_id = encode(&log_id(1, 1)).ok().filter(|_| it.node == 3);
    };
    assert_eq!(turn_of(1, longer_log), lease + TURN);
    let slow_disks = |it: &mut PingResponse| it.flush_us = Some(400_000);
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
fn a_disk_is_slow_only_beside_a_voter_that_could_lead_a_much_faster_majority() {
    let older_node = (None, None);
    for (own_ms, reported_ms, knows_time, is_slow) in [
        (600, (Some(2), Some(2)), true, true),
        (600, (Some(2), Some(2)), false, false),
        (500, (Some(2), Some(2)), true, false),
        (9_000, (Some(2), None), true, false),
        (4_000, (Some(2), Some(1_200)), true, false),
        (6_000, (Some(2), Some(1_200)), true, true),
        (1_200, older_node, true, false),
        (6_000, older_node, true, true),
    ] {
        let mut node = voter(1);
        node.flushes_in(ms(own_ms));
        node.hears(2, |it| {
            let in_us = |ms: Option<u64>| ms.map(|ms| ms * 1_000);
            (it.flush_us, it.flush_without_you_us) = (in_us(reported_ms.0), in_us(reported_ms.1));
            it.knows_time = knows_time;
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
        node.hears(peer, |it| it.flush_us = Some(flush_ms * 1_000));
        assert_eq!(node.flush_without(2), without_2.map(ms), "{peer}");
    }
}

#[test]
fn time_outs_allow_for_the_slowest_disk_that_a_majority_needs() {
    let mut node = voter(1);
    node.voters = [1, 2, 3, 4, 5].into();
    node.hears(2, |it| it.flush_us = Some(1_000));
    node.hears(3, |it| it.flush_us = Some(3_000_000));
    assert_eq!(node.commit_time(), ms(3_000));
    node.hears(4, |it| it.flush_us = Some(2_000));
    assert_eq!(node.commit_time(), ms(2));
}

#[test]
fn a_peer_that_is_silent_or_whose_disk_hangs_is_not_working() {
    let mut node = voter(1);
    node.hears(2, |_| ());
    node.hears(3, |it| it.flush_us = Some(clock::us(FLUSH_HANGS_AFTER)));
    assert_eq!([2, 3].map(|peer| node.is_working(peer)), [true, false]);
    node.wait(SECOND * 5);
    assert!(!node.is_working(2));
}

#[test]
fn a_flush_counts_while_it_runs_and_is_shown_until_a_probe_is_faster() {
    let mut node = voter(1);
    let times = |node: &Protocol| {
        (
            node.own_flush(),
            node.disk.flushes.usual_time(node.now.boot),
        )
    };
    (0..2).for_each(|_| node.flushes_in(ms(2)));
    node.disk.flushes.on_queued(node.now.boot);
    node.wait(SECOND);
    assert_eq!(times(&node), (SECOND, Some(SECOND)));
    node.disk.flushes.on_flushed(node.now.boot);
    node.disk.flushes.on_done(node.now.boot);
    assert_eq!(times(&node), (SECOND, Some(SECOND)));
    node.wait(FLUSH_COUNTS_FOR);
    assert_eq!(times(&node), (SECOND, Some(SECOND)));
    assert!(node.disk.flushes.begin_probe_if_due(node.now.boot));
    node.wait(ms(2));
    node.disk.flushes.on_probed(node.now.boot);
    assert_eq!(times(&node), (Duration::ZERO, Some(ms(2))));
    assert!(!node.disk.flushes.begin_probe_if_due(node.now.boot));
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
        node.hears(2, |it| {
            (it.flush_us, it.flush_without_you_us) = (flush_us, flush_us)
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

#[test]
fn a_disk_no_longer_hangs_once_its_flush_has_ended_unless_that_repeats() {
    let mut node = voter(1);
    let hangs = |node: &Protocol| {
        let usual = node.disk.flushes.usual_time(node.now.boot);
        [Some(node.own_flush()), usual].map(|it| it >= Some(FLUSH_HANGS_AFTER))
    };
    node.disk.flushes.on_queued(node.now.boot);
    node.wait(FLUSH_HANGS_AFTER);
    assert_eq!(hangs(&node), [true; 2]);
    node.disk.flushes.on_flushed(node.now.boot);
    node.disk.flushes.on_done(node.now.boot);
    assert_eq!(hangs(&node), [false; 2]);
    node.flushes_in(FLUSH_HANGS_AFTER);
    assert_eq!(hangs(&node), [true; 2]);
    node.flushes_in(ms(2));
    assert_eq!(hangs(&node), [false; 2]);
}

#[test]
fn the_first_entry_is_written_beside_peers_that_have_only_voted() {
    let may_initialize = |flush_us, last: Option<LogId>| {
        let mut node = voter(2);
        node.hears(3, |it| {
            (it.initialized, it.flush_us) = (true, flush_us);
            it.last_log_id = last.map(|id| encode(&id).unwrap());
        });
        let while_reachable = node.may_initialize();
        node.wait(SECOND * 60);
        (while_reachable, node.may_initialize())
    };
    assert_eq!(may_initialize(Some(0), None), (true, true));
    let first = Some(LogId::default());
    assert_eq!(may_initialize(Some(0), first), (false, true));
    let later = Some(log_id(1, 1));
    assert_eq!(may_initialize(Some(0), later), (false, false));
    assert_eq!(may_initialize(None, None), (false, false), "an older node");
}

#[test]
fn the_first_entry_is_left_to_a_lower_id_only_for_some_turns() {
    let mut node = voter(2);
    node.hears(1, |_| ());
    for _ in 0..=election::FIRST_ENTRY_LEFT_FOR {
        assert!(!node.may_initialize());
        node.on_campaign();
    }
    assert!(node.may_initialize());
}

#[test]
fn a_campaign_needs_a_reachable_quorum_without_a_leader() {
    let mut node = voter(1);
    assert!(!node.may_campaign());
    node.hears(2, |it| it.has_leader = true);
    assert!(!node.may_campaign(), "there is a leader");
    node.hears(2, |it| it.quiet = true);
    assert!(!node.may_campaign(), "it would not vote");
    node.hears(2, |it| it.last_log_id = encode(&log_id(1, 1)).ok());
    assert!(!node.may_campaign(), "its log is longer");
    node.hears(2, |it| it.flush_us = Some(clock::us(FLUSH_HANGS_AFTER)));
    assert!(!node.may_campaign(), "its disk hangs");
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
    node.follows(2);
    assert!(node.has_leader() && node.named_leader() == Some(2));
    assert!(node.on_resignation(Leadership { term: 1, node: 2 }));
    node.follows(2);
    assert!(!node.has_leader() && node.named_leader().is_none());
    node.follows(3);
    assert!(!node.on_resignation(Leadership { term: 1, node: 2 }));
    assert!(node.has_leader());
}

#[test]
fn only_an_idle_cluster_with_a_leader_skips_a_ping_and_never_two() {
    let settled = || {
        let mut node = voter(2);
        node.follows(1);
        node.hears(3, |it| it.has_leader = true);
        node.wait(ms(100));
        node
    };
    assert!(!settled().is_ping_due(3));
    let changes: [fn(&mut Protocol); 4] = [
        |node| node.wait(ms(100)),
        |node| node.flushes_in(ms(1)),
        |node| node.hears(3, |it| it.has_leader = false),
        |node| node.disk.last_log_id = Some(LogId::default()),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut node = settled();
        change(&mut node);
        assert!(node.is_ping_due(3), "change {number}");
    }
}

/// How long a leader with an uncommitted entry leads, up to a minute, if its peers answer like this.
fn resigns_after(
    change: impl Fn(&mut PingResponse),
    catches_up: bool,
) -> (Protocol, Option<Duration>) {
    resigns_in(1, voter(1), change, catches_up)
}

/// The same in a later term. The leadership's first entry is committed.
fn resigns_in(
    term: u64,
    mut node: Protocol,
    change: impl Fn(&mut PingResponse),
    catches_up: bool,
) -> (Protocol, Option<Duration>) {
    let (begun, leadership) = (node.now.boot, Leadership { term, ..TERM_1 });
    let entry = |index| Some(LogId::new(LeaderId::new(term, 1), index));
    node.disk.last_log_id = entry(5);
    assert!(node.may_lead(leadership));
    while node.since(begun) < SECOND * 60 {
        for peer in [2, 3] {
            node.acknowledged_now(leadership, peer);
            node.hears(peer, |it| {
                (it.flush_us, it.flush_without_you_us) = (Some(0), Some(0));
                change(it);
            });
        }
        let progress = BTreeMap::from_iter(catches_up.then_some((2, node.now.boot)));
        if node.judge_work(leadership, entry(4), &progress).is_some() {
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
    let has_a_majority = |it: &mut PingResponse| it.flush_without_you_us = Some(0);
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
    assert_eq!(node.judge_work(next, None, &BTreeMap::new()), None);
    assert!(node.is_stuck());
}

#[test]
fn it_stays_for_slow_disks_for_a_voter_that_catches_up_and_if_nobody_could_do_better() {
    let hung = resigns_after(|it| it.flush_us = Some(60_000_000), false);
    let catching_up = resigns_after(|_| (), true);
    let needed = resigns_after(|it| it.flush_without_you_us = None, false);
    let others_hang = resigns_after(|it| it.flush_without_you_us = Some(60_000_000), false);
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
    for (is_noted, is_stuck) in [(false, true), (true, false)] {
        node.on_renewals(TERM_1, node.now.boot - STUCK_AFTER, is_noted);
        node.judge_work(TERM_1, None, &BTreeMap::new());
        assert_eq!(node.is_stuck(), is_stuck);
    }
}
