//! Runs drawn scenarios on every core, and counts the rare states that they reach.

use std::collections::BTreeMap;
use std::thread;

use epoch_lab::planted::Bug;
use epoch_lab::seeds;
use parking_lot::Mutex;

use crate::scenario::Scenario;
use crate::world::run;

/// The default number of seeds. They start at 0, unless `EPOCH_SEED` is set. `scripts/test long`
/// runs many more.
const SEEDS: u64 = 4;
/// A run of this many seeds must reach every state in [`RARE`].
const LONG_RUN: u64 = 1_000;
const RARE: &[&str] = &[
    "a crash when Elected",
    "a crash when Sent",
    "a crash when Overtaken",
    "a crash when Installing",
    "a crash when Joint",
    "a truncated log",
    "a stop for a failing disk",
    "a lost node",
    "a restore",
    "a member that is replaced",
    "a member that is removed",
    "a member that is updated",
    "a hoard that is closed",
    "an attempt with a grant",
    "an attempt that is ended",
    "an attempt that is refused",
    "a grant from an Open",
    "a grant of a set from an Open",
    "a copy of an Open after its close",
    "a late copy of a call",
    "a record write by the Holder",
    "a record write by the Helper",
    "a record write by the Step",
    "a grant that is resumed",
    "a resume that is refused",
    "a step that loses its grant",
    "a step that follows to a new epoch",
    "a grant that is released by its handle",
    "a set's wait ahead of an overlapping set's",
    "a set's wait ahead of a scope's",
    "a scope's wait ahead of a set's",
    "a set's wait that the next leader grants",
    "a set's wait that is granted after a delay",
    "a set's wait that is cancelled",
    "a set's wait that times out",
    "service beside a lasting fault",
    "a lasting outage",
    "Acquire: AlreadyHeld",
    "Acquire: AlreadyWaiting",
    "Acquire: EpochSuperseded",
    "Acquire: LockDelayed",
    "Acquire: PermissionDenied",
    "Acquire: Unauthenticated",
    "Acquire: WaitCancelled",
    "Acquire: WaitExpired",
    "Acquire of a set: Granted",
    "Acquire of a set: ScopeHeld",
    "Acquire of a set: WaitExpired",
    "AcquireMany: Granted",
    "CancelWait: Done",
    "CancelWait: Epoch",
    "CancelWait: ScopeAndEpoch",
    "Record: Replayed",
    "Record: RequestIdTooOld",
    "Record: RevisionMismatch",
    "Record: EpochSuperseded",
    "Revoke: Epoch",
    "Transfer: Epoch",
    "Transfer: TargetExpired",
    "read Backup: Backup",
    "read Certify: Granted",
    "read KeepAlive: SessionStalled",
    "timer EndDelay",
    "timer Expire",
    "timer Release",
    "event expired",
    "event revoked",
    "event transferred",
];

#[derive(Default)]
struct Findings {
    runs: u64,
    /// The error of each failed run, by seed.
    failures: BTreeMap<u64, String>,
    /// In how many runs each state was reached.
    reached: BTreeMap<String, u64>,
}

/// Runs the scenario of each seed, on all cores. Stops once `is_enough` returns true.
fn explore(
    seeds: impl Iterator<Item = u64> + Send,
    bug: Option<Bug>,
    is_enough: impl Fn(&Findings) -> bool + Sync,
) -> Findings {
    let seeds = Mutex::new(seeds);
    let findings = Mutex::new(Findings::default());
    let next = || seeds.lock().next().filter(|_| !is_enough(&findings.lock()));
    let work = || {
        while let Some(seed) = next() {
            let scenario = Scenario::draw(seed);
            let result = run(&scenario, bug);
            let findings = &mut *findings.lock();
            findings.runs += 1;
            match result {
                Ok(recording) => {
                    for state in recording.reached {
                        *findings.reached.entry(state).or_default() += 1;
                    }
                }
                Err(why) => {
                    eprintln!("seed {seed}: {why}\n{scenario:?}");
                    findings.failures.insert(seed, why);
                }
            }
        }
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().unwrap().get() {
            scope.spawn(work);
        }
    });
    findings.into_inner()
}

#[test]
fn the_promises_hold_and_service_resumes_after_random_faults() {
    let (drawn, count) = seeds("EPOCH_CLUSTERS", SEEDS);
    let seeds: Vec<_> = match std::env::var_os("EPOCH_SEED") {
        Some(_) => drawn.collect(),
        None => (0..count).collect(),
    };
    let Findings {
        failures, reached, ..
    } = explore(seeds.into_iter(), None, |_| false);
    reached
        .iter()
        .for_each(|(state, runs)| println!("{runs:6} {state}"));
    let failed: Vec<_> = failures.into_keys().collect();
    let repeat = "EPOCH_SEED=N EPOCH_CLUSTERS=1 scripts/test random_faults";
    assert!(
        failed.is_empty(),
        "these seeds fail: {failed:?}. To repeat one: {repeat}"
    );
    let missed: Vec<_> = RARE
        .iter()
        .filter(|state| !reached.contains_key(**state))
        .collect();
    assert!(
        count < LONG_RUN || missed.is_empty(),
        "no run has reached {missed:?}"
    );
}

#[test]
fn a_seed_repeats_exactly() {
    let mut scenarios = (0..).map(Scenario::draw);
    let scenario = Scenario {
        ends: 3_000,
        faults: Vec::new(),
        is_probed: false,
        has_jobs: true,
        has_steps: true,
        has_copies: true,
        ..scenarios
            .find(|scenario| {
                scenario.tenants > 0 && scenario.work.has_sets && scenario.commit_time() < 20
            })
            .unwrap()
    };
    let scenario = match std::env::var("EPOCH_SEED") {
        Ok(seed) => Scenario::draw(seed.parse().unwrap()),
        Err(_) => scenario,
    };
    let recording = || format!("{:?}", run(&scenario, None).unwrap());
    assert!(recording() == recording(), "two runs of one seed differ");
}

/// Checks that some drawn scenario finds `bug`. This is for the bugs that have no written scenario.
mod slow {
    use super::*;

    fn is_found(bug: Bug, broken: &str) {
        let (seeds, _) = seeds("EPOCH_CLUSTERS", 20_000);
        let finder = |findings: &Findings| {
            let mut failures = findings.failures.iter();
            failures.find_map(|(seed, why)| why.contains(broken).then_some(*seed))
        };
        let findings = explore(seeds, Some(bug), |findings| finder(findings).is_some());
        let seed = finder(&findings).expect("no seed finds it");
        println!("seed {seed} finds {bug:?}, among {} runs", findings.runs);
        run(&Scenario::draw(seed), None).expect("that seed fails without the bug too");
    }

    #[test]
    #[ignore = "needs an optimised build: run scripts/test long"]
    fn drawn_seeds_find_a_commit_of_an_earlier_leaders_entry() {
        is_found(Bug::EarlierTermCommitted, "Raft is broken");
    }

    #[test]
    #[ignore = "needs an optimised build: run scripts/test long"]
    fn drawn_seeds_find_a_leader_that_cannot_replicate_and_stays() {
        is_found(Bug::StuckLeaderStays, "a probe gives Err");
    }

    #[test]
    #[ignore = "needs an optimised build: run scripts/test long"]
    fn drawn_seeds_find_a_membership_change_that_counts_on_a_hung_disk() {
        is_found(Bug::HungVoterCounts, "service has not resumed");
    }

    #[test]
    #[ignore = "needs an optimised build: run scripts/test long"]
    fn drawn_seeds_find_a_late_copy_of_a_record_write_that_takes_effect_again() {
        is_found(Bug::RecordWritesUnordered, "a write took effect twice");
    }

    #[test]
    #[ignore = "needs an optimised build: run scripts/test long"]
    fn drawn_seeds_find_a_repeated_open_whose_renewal_no_majority_has() {
        is_found(Bug::RepeatedOpenUnreplicated, "P6 no early loss");
    }
}
