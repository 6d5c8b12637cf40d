//! The simulated APIs. They can fail in every possible way, and only `/pay` honours idempotency
//! keys.

use hyper::Response;

use super::job::{AppliedWrite, Attempt, PAY};
use super::world::World;
use crate::gate::{Failure, Permit};
use crate::http::answer::Answer;

fn error(status: u16, asks_for_retry: bool) -> Result<Answer, Failure> {
    let mut answer = Response::builder().status(status);
    if asks_for_retry {
        answer = answer.header("retry-after", 1);
    }
    Ok(answer.body("".into()).unwrap())
}

pub(super) async fn send(
    world: World,
    attempt: Attempt,
    key: Vec<u8>,
    permit: Permit,
) -> Result<Answer, Failure> {
    permit.check()?;
    let effect = AppliedWrite {
        attempt,
        call: permit.call,
        key,
    };
    // The API goes on when the gateway stops waiting.
    tokio::spawn(serve(world, effect)).await.unwrap()
}

/// Serves one request. A successful answer contains the number of its effect.
async fn serve(world: World, effect: AppliedWrite) -> Result<Answer, Failure> {
    let is_payment = effect.attempt.step.path == PAY;
    world.delay().await;
    match world.draw(40) {
        0 => return Err(Failure::NotSent("unreachable".into())),
        1 => return Err(Failure::Lost("reset".into())),
        2 => return error(503, false),
        3 => return error(429, false),
        4 => return error(409, !is_payment),
        _ => {}
    }
    let number = {
        let mut state = world.lock();
        let account = |effect: &AppliedWrite| (effect.attempt.step.api, effect.attempt.step.party);
        let is_same =
            |other: &AppliedWrite| other.key == effect.key && account(other) == account(&effect);
        if let Some(earlier) = state
            .effects
            .iter()
            .position(is_same)
            .filter(|_| is_payment)
        {
            state.events.push("deduplicated");
            earlier
        } else {
            state.effects.push(effect);
            state.effects.len() - 1
        }
    };
    world.delay().await;
    match world.draw(25) {
        0 => Err(Failure::Lost("dropped".into())),
        1 => error(503, true),
        _ => Ok(Answer::new(number.to_string().into())),
    }
}
