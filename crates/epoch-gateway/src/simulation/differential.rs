//! Runs the same job with and without a gateway, and compares the effects. A seed determines the
//! job.
//!
//! **Promise:** without a handover, a job has the same effects either way, except that the gateway
//! repeats no action that has or may have happened. With handovers, each success has one effect.
//!
//! A worker repeats and corrects its calls according to the answers (`worker.rs`). Each call that
//! it makes through the gateway is also made directly, to a second upstream that is set up with the
//! same fault. `judge.rs` compares the two.

mod gateway;
mod job;
mod judge;
mod upstream;
mod worker;

use std::time::Duration;

use epoch_lab::planted::Bug;
use fastrand::Rng;

use super::judge::Tally;
use super::{first_seed_and_calls, run_calls};
use crate::clock::simulated;

/// Runs one job without handovers, and another job with handovers.
fn run(seed: u64, tally: &mut Tally) -> Result<(), String> {
    let mut rng = Rng::with_seed(seed);
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().unwrap();
    runtime.block_on(async {
        simulated::resume_at(Duration::ZERO);
        let gateway = gateway::Gateway::start();
        for (name, handovers) in [("alone", 0), ("handed-over", rng.usize(1..4))] {
            let job = job::draw(&mut rng);
            let history = worker::run(&gateway, name, &job, handovers, &mut rng).await;
            judge::count(&history, tally);
            match handovers {
                0 => judge::compare(&job, &history)?,
                _ => judge::one_effect_each(&job, &history)?,
            }
        }
        Ok(())
    })
}

#[test]
fn each_job_has_the_same_effects_as_without_a_gateway() {
    let (seed, calls) = first_seed_and_calls();
    let tally = run_calls(run, seed, calls).unwrap();
    println!("{tally:#?}");
    for event in "Success Replay Error FailedBefore Reused InDoubt handover reopened".split(' ') {
        assert!(tally.events.contains_key(event), "no run had {event}");
    }
}

#[test]
fn planted_bugs_are_found() {
    for (bug, expected) in [
        (Bug::ErrorAsDone, "an action is lost"),
        (Bug::InnerErrorAsNotRun, "an action is repeated"),
        (Bug::TaskKeyUnscoped, "an action is lost"),
        (Bug::KeyOutlivesFailure, "an action is lost"),
    ] {
        bug.plant_on_this_thread();
        let fault = run_calls(run, 1, 3_000).unwrap_err();
        println!("{bug:?}: {fault}");
        assert!(fault.starts_with(expected), "{bug:?}: {fault}");
    }
}
