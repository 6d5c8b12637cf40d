use crate::Millis;
use crate::scenario::{Fault, FaultKind, Pace, Scenario, Target};
use crate::world::run;

#[test]
fn a_node_that_lagged_and_one_that_joined_have_the_whole_history() {
    let mut scenario = Scenario::steady(Pace::default(), 7_500);
    scenario.work.scopes = 2;
    scenario.work.hold = 40;
    scenario.work.until = 6_000;
    scenario.faults = vec![
        FaultKind::PowerCut.of(Target::Node(3), 2_000..7_000),
        FaultKind::Replace.of(Target::Node(2), 7_000..7_001),
    ];
    let recording = run(&scenario, None).unwrap();
    assert!(recording.answered.len() > 100);
    let compared = [1, 3, 4].map(|node| recording.compared[&node]);
    assert_eq!(compared, [recording.answered.len(); 3]);
}

#[test]
fn no_session_is_lost_when_all_nodes_swap_addresses_or_one_is_updated() {
    let mut scenario = Scenario::steady(Pace::default(), 7_000);
    scenario.work.hold = 200;
    for faults in [
        vec![FaultKind::Move.of(Target::All, 2_000..2_001)],
        vec![
            FaultKind::Update(7611).of(Target::Node(3), 2_000..2_001),
            FaultKind::Kill.of(Target::Node(3), 3_000..3_001),
            // From here on the quorum needs node 3.
            FaultKind::Kill.of(Target::Node(2), 5_000..Millis::MAX),
        ],
    ] {
        scenario.faults = faults;
        let recording = run(&scenario, None).unwrap();
        assert!(scenario.has_move() || recording.reached.contains("a member that is updated"));
        assert_eq!(recording.lost_sessions, 0);
    }
}

#[test]
fn no_record_write_fails_beside_late_copies_and_a_process_with_another_clock() {
    let mut scenario = Scenario::steady(Pace::default(), 2_600);
    scenario.workers = 2;
    scenario.has_copies = true;
    scenario.work.from = 1_500;
    scenario.work.writes = 50;
    scenario.work.hold = 300;
    let recording = run(&scenario, None).unwrap();
    assert!(recording.writes.answered() > 50);
    assert!(recording.reached.contains("a late copy of a call"));
    assert_eq!(recording.failed_calls, 0);
}

/// Runs `faults` on three nodes, and checks that the faults do no harm. The nodes have a leader by
/// the time `begun`. The workers are idle for the last 2 s.
fn is_undisturbed(pace: Pace, begun: Millis, faults: Vec<Fault>) {
    let mut scenario = Scenario::steady(pace, begun + 6_000);
    scenario.work.from = begun;
    scenario.work.until = begun + 4_000;
    scenario.work.hold = 100;
    scenario.faults = faults;
    let recording = run(&scenario, None).unwrap();
    assert!(recording.grants_since(begun + 1_000).next().is_some());
    let harm = (recording.failed_calls, recording.lost_sessions);
    assert_eq!((recording.leaderships.len(), harm), (1, (0, 0)), "{pace:?}");
}

#[test]
fn slow_disks_and_far_regions_cost_no_election_no_session_and_no_call() {
    for (flush, round_trip, begun) in [(400, 0, 5_000), (2, 250, 4_000)] {
        let pace = Pace {
            flush,
            round_trip,
            jitter: 1,
        };
        is_undisturbed(pace, begun, Vec::new());
    }
}

#[test]
fn neither_does_a_throttle_or_a_pause_of_all_nodes() {
    for (kind, lasts) in [(FaultKind::SlowDisk(1_200), 4_000), (FaultKind::Pause, 700)] {
        let fault = kind.of(Target::All, 2_000..2_000 + lasts);
        is_undisturbed(Pace::default(), 1_500, vec![fault]);
    }
}

#[test]
fn sessions_that_expire_faster_than_the_disks_flush_cost_a_live_worker_nothing() {
    let mut scenario = Scenario::steady(Pace::default(), 40_000);
    scenario.workers = 1;
    scenario.work.ttl = 6_000;
    scenario.work.hold = 100;
    scenario.work.from = 1_500;
    scenario.has_jobs = true;
    scenario.faults = vec![FaultKind::SlowDisk(1_000).of(Target::All, 1_500..Millis::MAX)];
    let recording = run(&scenario, None).unwrap();
    assert!(recording.expiries > 100);
    assert_eq!((recording.failed_calls, recording.lost_sessions), (0, 0));
}

#[test]
fn a_leader_with_a_slow_disk_hands_over_only_if_the_others_reach_each_other() {
    for (cut, leaderships) in [((1, 3), 2), ((2, 3), 1)] {
        let mut scenario = Scenario::steady(Pace::default(), 4_000);
        scenario.faults = vec![
            FaultKind::Cut(cut.0).of(Target::Node(cut.1), 1_500..Millis::MAX),
            FaultKind::SlowDisk(1_500).of(Target::Node(1), 2_500..Millis::MAX),
        ];
        scenario.work.from = 2_500;
        scenario.work.hold = 100;
        let recording = run(&scenario, None).unwrap();
        assert_eq!(recording.leaderships.len(), leaderships, "{cut:?}");
    }
}

#[test]
fn a_leader_that_fails_or_has_a_slow_disk_is_replaced_in_one_election() {
    for (kind, round_trip, within) in [
        (FaultKind::Kill, 0, 400),
        (FaultKind::Pause, 0, 750),
        (FaultKind::SlowDisk(5_000), 0, 700),
        (FaultKind::PowerCut, 150, 2_000),
    ] {
        let pace = Pace {
            round_trip,
            ..Pace::default()
        };
        let mut scenario = Scenario::steady(pace, 3_010);
        scenario.faults = vec![kind.of(Target::Leader, 3_000..Millis::MAX)];
        scenario.work.from = 2_500;
        scenario.work.hold = 10;
        let recording = run(&scenario, None).unwrap();
        let resumed = recording.grants_since(3_010).next().unwrap().returned;
        assert!(resumed < 3_000 + within, "{kind:?}: at {resumed} ms");
        assert_eq!(recording.leaderships.len(), 2, "{kind:?}");
    }
}

#[test]
fn the_others_begin_the_cluster_if_the_first_candidate_dies_after_their_votes() {
    let pace = Pace {
        flush: 1_200,
        ..Pace::default()
    };
    let mut scenario = Scenario::steady(pace, 5_700);
    scenario.faults = vec![FaultKind::Kill.of(Target::Node(1), 5_600..Millis::MAX)];
    let recording = run(&scenario, None).unwrap();
    assert!(
        recording
            .leaderships
            .keys()
            .all(|leadership| leadership.node != 1)
    );
}
