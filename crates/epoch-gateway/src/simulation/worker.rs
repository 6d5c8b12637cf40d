//! The simulated callers. Each worker makes all of its job's writes, starting at the first, and
//! repeats each write until it gets a final answer.

use std::sync::Arc;
use std::time::Duration;

use epoch_core::Task;
use tokio::time::{sleep, timeout};

use super::job::{Attempt, MAIL, SCALE, Step, Told};
use super::world::World;
use super::{api, front, issuer};
use crate::gate::Gate;
use crate::http::request::tests::head;

/// Runs one worker. It learns of its successor only from a refusal.
pub(super) async fn work(world: World, gates: [Arc<Gate>; 2], job: usize, worker: usize) {
    let epoch = u64::try_from(worker).unwrap() + 1;
    let certificate = issuer::certificate(&format!("jobs/{job}"), epoch);
    loop {
        let place = world.lock().jobs[job].workers[worker];
        let Some(step) = world.lock().jobs[job].steps.get(place).copied() else {
            return;
        };
        world.delay().await;
        world.lock().calls += 1;
        let gate = Arc::clone(&gates[usize::from(world.draw(2) == 0)]);
        let attempt = Attempt {
            job,
            worker,
            place,
            step,
        };
        let patience = Duration::from_millis(if world.draw(8) == 0 { 30 } else { 60_000 });
        let Ok(told) = timeout(patience, call(&world, gate, attempt, &certificate)).await else {
            continue;
        };
        let next = match told.header("epoch-reason") {
            Some("EPOCH_SUPERSEDED") => usize::MAX,
            Some("INTENT_REUSED") => place + 1,
            _ if told.answer.status() == 200 || told.header("idempotent-replayed").is_some() => {
                place + 1
            }
            _ => place,
        };
        world.lock().told.push(told);
        world.lock().jobs[job].workers[worker] = next;
        if next == place {
            sleep(Duration::from_millis(world.draw(5_000))).await;
        }
    }
}

async fn call(world: &World, gate: Arc<Gate>, attempt: Attempt, certificate: &str) -> Told {
    let Step {
        path,
        api,
        party,
        value,
        ..
    } = attempt.step;
    let step = Task::parse(&value.to_string()).unwrap().intent("").unwrap();
    let (value, name) = match path {
        MAIL => (value, format!("Idempotency-Key: mail-{value}")),
        SCALE => (value % 2, format!("Epoch-Step: {}", step.as_str())),
        // The route builds the intent id, and the caller's key is random, as an SDK's would be.
        _ => (value, format!("Idempotency-Key: {}", world.draw(u64::MAX))),
    };
    let headers = format!("Epoch-Certificate: {certificate}\n{name}\nStripe-Account: {party}");
    let head = head(&format!("POST {path}?value={value}"), &headers);
    let serving = world.clone();
    let serve = move |headers: hyper::HeaderMap, permit| {
        let key = headers["idempotency-key"].as_bytes().to_vec();
        api::send(serving.clone(), attempt, key, permit)
    };
    let (call, answer) = front::post(&world.sites[api], gate, head, serve).await;
    Told {
        attempt,
        call,
        answer,
    }
}
