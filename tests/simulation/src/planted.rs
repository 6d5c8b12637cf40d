//! Each planted bug has a scenario here that passes without the bug, and fails with it.
//!
//! Node 1 leads first, and node 2 next. The scenarios for the rules of the model follow the model's
//! paths. In those scenarios, node 3 is down or cut off before a rollback, because it would
//! otherwise detect the rollback.

use epoch_lab::planted::Bug;

use crate::Millis;
use crate::scenario::FaultKind::{
    ClockJump, Cut, Isolate, Kill, Pause, PowerCut, Restore, Rollback, SlowDisk, Stall,
    TransferLeader,
};
use crate::scenario::Target::{All, Leader, Node, Worker};
use crate::scenario::{Fault, NEVER, Pace, Scenario, Work};
use crate::world::run;

const DEPOSED: &str = "grants after its successor";
const EARLY_LOSS: &str = "P6 no early loss";

/// Builds a scenario in which two workers acquire new scopes from 1.5 s on.
fn scenario<const N: usize>(ends: Millis, faults: [Fault; N]) -> Scenario {
    let mut scenario = Scenario::steady(Pace::default(), ends);
    scenario.workers = 2;
    scenario.faults = faults.into();
    scenario.work.from = 1_500;
    scenario.work.hold = 20;
    scenario
}

/// Builds a scenario in which one worker acquires the same scope again and again, from 2 s on.
fn on_one_scope<const N: usize>(ends: Millis, faults: [Fault; N]) -> Scenario {
    let mut scenario = scenario(ends, faults);
    scenario.workers = 1;
    scenario.work.scopes = 1;
    scenario.work.from = 2_000;
    scenario
}

/// Builds a scenario in which one worker only keeps a session alive. The session's TTL is 2 s.
fn idle<const N: usize>(ends: Millis, faults: [Fault; N]) -> Scenario {
    let mut scenario = scenario(ends, faults);
    scenario.workers = 1;
    scenario.work.ttl = 2_000;
    scenario.work.until = 0;
    scenario
}

/// Builds a scenario with a job queue, in which the cluster's leader is killed halfway through.
fn with_jobs() -> Scenario {
    Scenario {
        has_jobs: true,
        ..idle(7_000, [Kill.of(Node(1), 4_000..NEVER)])
    }
}

/// Builds a scenario in which only grants that span steps are taken.
fn with_steps() -> Scenario {
    Scenario {
        workers: 0,
        has_steps: true,
        ..idle(12_000, [])
    }
}

/// Builds a scenario in which the sessions of one worker acquire from overlapping sets.
fn with_sets(ends: Millis, sessions: u64, scopes: u64, hold: Millis) -> Scenario {
    let mut scenario = scenario(ends, []);
    scenario.workers = 1;
    scenario.work = Work {
        sessions,
        scopes,
        hold,
        has_sets: true,
        ..scenario.work
    };
    scenario
}

fn is_found(bug: Bug, scenario: &Scenario, broken: &str) {
    if let Err(why) = run(scenario, None) {
        panic!("without {bug:?}: {why}");
    }
    let why = run(scenario, Some(bug)).err().unwrap_or_default();
    assert!(why.contains(broken), "with {bug:?}: {why:?}");
}

macro_rules! bugs {
    ($($test:ident: $bug:ident, $broken:expr, $scenario:expr;)*) => {$(
        #[test]
        fn $test() {
            is_found(Bug::$bug, &$scenario, $broken);
        }
    )*};
}

bugs! {
    epoch_without_clock: EpochWithoutClock, "P1", on_one_scope(4_000, [Rollback.of(All, 1_900..2_500)]);
    row_forgotten: RowForgotten, "P1", on_one_scope(2_500, [ClockJump(450).of(All, 1_000..2_200)]);
    unknown_as_granted: UnknownAsGranted, "P2", scenario(3_000, [Isolate.of(Node(1), 2_000..NEVER)]);
    grant_before_apply: GrantBeforeApply, "P2", scenario(3_000, [Isolate.of(Node(1), 2_000..NEVER)]);
    retry_reissues: RetryReissues, "P3", scenario(7_000, [SlowDisk(1_500).of(All, 2_000..3_000), Kill.of(Node(1), 3_000..NEVER)]);
    retry_takes_another_scope: RetryTakesAnotherScope, "a retry for a set yielded", Scenario {
        has_copies: true,
        ..with_sets(2_800, 6, 16, 400)
    };
    late_open_acquires: LateOpenAcquires, "a copy of an Open got", with_jobs();
    wrong_position: WrongPosition, "P4", scenario(7_000, [SlowDisk(1_500).of(All, 2_000..3_000), Kill.of(Node(1), 3_000..NEVER)]);
    leader_without_election: LeaderWithoutElection, "leads twice", idle(2_500, [Kill.of(Node(1), 2_000..2_100)]);
    snapshot_without_queue: SnapshotWithoutQueue, "differs", {
        let mut scenario = on_one_scope(8_500, [Kill.of(Node(3), 1_500..7_000), SlowDisk(20).of(Node(3), 7_000..NEVER)]);
        scenario.workers = 6;
        scenario.work.hold = 40;
        scenario
    };

    set_passed_over: SetPassedOver, "a wait is passed over", with_sets(2_300, 16, 3, 50);
    set_waits_for_first: SetWaitsForFirst, "a wanted scope is idle", with_sets(1_800, 3, 3, 50);

    history_not_flushed: HistoryNotFlushed, "lacks entries", {
        let mut scenario = on_one_scope(4_300, [PowerCut.of(All, 4_100..4_200)]);
        scenario.work.until = 4_000;
        scenario
    };
    expiry_as_stall: ExpiryAsStall, "the cause Some(StallLimit)", {
        let mut scenario = scenario(4_000, [Isolate.of(Worker(0), 1_600..NEVER)]);
        scenario.work.ttl = 2_000;
        scenario.work.until = 1_600;
        scenario
    };

    applied_before_flush: AppliedBeforeFlush, "Raft is broken", scenario(4_000, [
        Isolate.of(Node(3), 1_900..2_300),
        SlowDisk(5_000).of(Node(1), 2_000..2_300),
        PowerCut.of(Node(1), 2_300..2_400),
        Isolate.of(Node(2), 2_300..3_900),
    ]);
    unflushed_as_lost: UnflushedAsLost, "counts as lost", scenario(3_500, [
        SlowDisk(5_000).of(Node(1), 2_000..2_300),
        PowerCut.of(Node(1), 2_300..2_400),
    ]);

    no_quiet_votes: NoQuietVotes, "P1", on_one_scope(4_000, [
        ClockJump(490).of(Node(1), 0..NEVER),
        ClockJump(490).of(Node(2), 0..NEVER),
        Cut(1).of(Node(3), 1_900..2_700),
        Cut(2).of(Node(3), 1_900..2_700),
        Rollback.of(Node(1), 1_900..2_700),
        Kill.of(Node(2), 2_700..NEVER),
    ]);
    no_quiet_acknowledgements: NoQuietAcknowledgements, DEPOSED, deposed_until(2_730);
    no_silence: NoSilence, DEPOSED, deposed_until(3_500);
    silent_leader_counts: SilentLeaderCounts, DEPOSED, Scenario {
        may_contradict: true,
        ..far(1_500, 6_010, [
            Rollback.of(Node(2), 2_800..3_100),
            Kill.of(Node(3), 2_800..3_100),
            Pause.of(Node(1), 3_000..6_000),
        ])
    };
    late_vote_counts: LateVoteCounts, "the disks of a majority", far(3_800, 7_000, [
        // Node 2 must be paused between its request for a vote and the answer. To make that timing
        // repeatable, node 3 is killed only after it has answered the transfer's ping. A ping on a
        // broken connection would fail at an unpredictable time.
        TransferLeader.of(Leader, 3_000..3_001),
        Kill.of(Node(3), 3_220..3_700),
        Cut(2).of(Node(3), 3_220..6_000),
        Rollback.of(Node(1), 3_300..3_700),
        Pause.of(Node(2), 3_540..6_000),
    ]);
    foreign_batch_applied: ForeignBatchApplied, EARLY_LOSS, {
        // The expiry is due at about 7 s, and reaches the log when node 1 leads again.
        let mut scenario = idle(10_500, [
            Isolate.of(Worker(0), 1_100..7_300),
            Stall(3_000).of(Node(1), 6_500..7_300),
            Pause.of(All, 7_300..8_300),
        ]);
        scenario.work.ttl = 6_000;
        scenario
    };
    fence_without_incarnation: FenceWithoutIncarnation, "P5", on_one_scope(7_500, [
        Restore.of(Node(1), 4_100..6_000),
        ClockJump(3_000).of(All, 4_100..6_000),
    ]);

    late_attempt_accepted: LateAttemptAccepted, "opened a session after attempt", with_jobs();
    stuck_attempt_stays: StuckAttemptStays, "P7", with_jobs();
    replaced_run_is_resumed: StuckAttemptStays, "P7", with_steps();
    steps_share_epoch: StepsShareEpoch, "is not fenced", with_steps();
    keepalive_of_a_step_ignored: KeepaliveIgnored, EARLY_LOSS, with_steps();
    equal_attempt_replaces: EqualAttemptReplaces, EARLY_LOSS, with_jobs();

    keepalive_ignored: KeepaliveIgnored, EARLY_LOSS, idle(4_000, []);
    lease_counts_early: LeaseCountsEarly, EARLY_LOSS, idle(6_000, [Isolate.of(Worker(0), 3_500..NEVER)]);
    hasty_leader: HastyLeader, EARLY_LOSS, idle(5_000, [Isolate.of(Worker(0), 3_000..NEVER), Kill.of(Node(1), 3_000..NEVER)]);
    renewals_unreplicated: RenewalsUnreplicated, EARLY_LOSS, idle(6_000, [Isolate.of(Worker(0), 4_500..NEVER), Kill.of(Node(1), 4_500..NEVER)]);
    woken_leader_expires: WokenLeaderExpires, EARLY_LOSS, idle(6_500, [
        Pause.of(Node(1), 2_000..5_000),
        Kill.of(Node(2), 5_500..NEVER),
        Isolate.of(Worker(0), 5_500..NEVER),
    ]);
    forgetful_leader: ForgetfulLeader, "still alive", Scenario {
        expiry_by: Some(6_000),
        ..idle(6_000, [
            Isolate.of(Worker(0), 2_000..NEVER),
            TransferLeader.of(Leader, 3_000..3_001),
            TransferLeader.of(Leader, 5_000..5_001),
        ])
    };
}

/// Node 1 is cut off, and node 2 leads and grants. At `rolled_back`, node 2's disk is rolled back
/// to before its election, and from then on only node 1 can reach node 2.
fn deposed_until(rolled_back: Millis) -> Scenario {
    let faults = [
        Cut(2).of(Node(1), 2_000..rolled_back),
        Cut(3).of(Node(1), 2_000..NEVER),
        Rollback.of(Node(2), 2_002..rolled_back),
        Kill.of(Node(3), rolled_back..NEVER),
    ];
    scenario(rolled_back + 1_500, faults)
}

/// A scenario with a round trip of 100 ms, so that a fault can fall between a message and its
/// answer. The workers begin at `from`.
fn far<const N: usize>(from: Millis, ends: Millis, faults: [Fault; N]) -> Scenario {
    let mut scenario = scenario(ends, faults);
    scenario.pace.round_trip = 100;
    scenario.work.from = from;
    scenario
}
