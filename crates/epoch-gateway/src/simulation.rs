//! Simulates two gateways, their ledger, their callers and two APIs in one thread. A seed
//! determines the run.
//!
//! The routes, the gate and the SQLite ledger are the real ones. Time is tokio's paused clock, and
//! a crash drops the runtime. `judge.rs` compares what callers were told with what the APIs did.
//! `differential.rs` leaves the races out, and compares jobs with and without a gateway.

mod api;
mod differential;
mod faults;
mod front;
mod issuer;
mod job;
mod judge;
mod worker;
mod world;

use std::time::Duration;

use epoch_lab::planted::Bug;

use self::judge::Tally;
use self::world::World;
use crate::clock::simulated;

/// Runs a few jobs to their ends.
fn run(seed: u64, tally: &mut Tally) -> Result<(), String> {
    let world = World::new(seed);
    let mut now = Duration::ZERO;
    while !world.is_finished() && now < Duration::from_secs(3_600) {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_time().start_paused(true).build().unwrap();
        now = runtime.block_on(async {
            simulated::resume_at(now);
            world.run_until_crash().await;
            simulated::now().unwrap()
        });
    }
    judge::judge(&world.lock(), tally)
}

/// Runs one seed after another, until the gateways have handled `calls` calls.
fn run_calls(
    run: fn(u64, &mut Tally) -> Result<(), String>,
    first_seed: u64,
    calls: usize,
) -> Result<Tally, String> {
    let mut tally = Tally::default();
    let mut seed = first_seed;
    while tally.calls < calls {
        run(seed, &mut tally)
            .map_err(|fault| format!("{fault}; repeat it with EPOCH_SEED={seed}"))?;
        seed += 1;
    }
    Ok(tally)
}

fn first_seed_and_calls() -> (u64, usize) {
    let seed = std::env::var("EPOCH_SEED").map_or(1, |text| text.parse().unwrap());
    let calls = std::env::var("EPOCH_CALLS").map_or(3_000, |text| text.parse().unwrap());
    (seed, calls)
}

#[test]
fn each_success_has_one_effect_and_each_refusal_none() {
    let (seed, calls) = first_seed_and_calls();
    let tally = run_calls(run, seed, calls).unwrap();
    println!("{tally:#?}");
    let expected = "200 replayed EPOCH_SUPERSEDED INTENT_REUSED CALL_IN_DOUBT CALL_IN_FLIGHT \
        NOT_FORWARDED crash handover resolved deduplicated";
    for event in expected.split(' ') {
        assert!(tally.events.contains_key(event), "no run had {event}");
    }
}

#[test]
fn planted_bugs_are_found() {
    for (bug, expected) in [
        (Bug::ReplayForAnyone, "a success with 0 effects"),
        (Bug::RetryStoredAsDone, "a passing error is replayed"),
    ] {
        bug.plant_on_this_thread();
        let fault = run_calls(run, 1, 3_000).unwrap_err();
        println!("{bug:?}: {fault}");
        assert!(fault.starts_with(expected), "{bug:?}: {fault}");
    }
}
