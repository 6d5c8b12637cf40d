use epoch_lab::seeds;

use super::scenario::{Pace, Scenario};
use super::world::run;

/// A test run takes the seeds from 0 on, unless `EPOCH_SEED` is set. `scripts/soak` takes many more.
const SEEDS: u64 = 4;

#[test]
fn the_promises_hold_and_service_resumes_after_random_faults() {
    let (drawn, count) = seeds("EPOCH_CLUSTERS", SEEDS);
    let seeds: Vec<_> = match std::env::var_os("EPOCH_SEED") {
        Some(_) => drawn.collect(),
        None => (0..count).collect(),
    };
    for seed in seeds {
        let scenario = Scenario::draw(seed);
        if let Err(why) = run(&scenario, None) {
            let repeat = format!("EPOCH_SEED={seed} EPOCH_CLUSTERS=1 scripts/test random_faults");
            panic!("{why}\n{scenario:?}\nTo repeat it: {repeat}");
        }
    }
}

#[test]
fn a_seed_repeats_exactly() {
    let history = || format!("{:?}", run(&Scenario::draw(1), None).unwrap());
    assert!(history() == history(), "two runs of one seed differ");
}

/// All flushes take 100 ms. The workers are idle for the last 2 s.
fn on_slow_disks() -> Scenario {
    let pace = Pace {
        flush: 100,
        ..Pace::default()
    };
    let mut scenario = Scenario::steady(pace, 8_000);
    (scenario.work.ttl, scenario.work.until) = (3_000, 6_000);
    scenario
}

#[test]
fn a_flush_of_100_ms_costs_no_election_and_no_call() {
    let history = run(&on_slow_disks(), None).unwrap();
    assert!(history.grants_since(4_000).next().is_some());
    assert_eq!(history.leaderships.len(), 1);
    assert_eq!(history.failed_calls, 0);
}

#[cfg(feature = "planted-bugs")]
#[test]
fn ignored_keepalives_are_found() {
    let bug = epoch_lab::planted::Bug::KeepaliveIgnored;
    let why = run(&on_slow_disks(), Some(bug)).unwrap_err();
    assert!(why.contains("P6 no early loss"), "{why}");
}
