//! The callers. A job is a list of writes. Each of its workers makes them all, from the first, and
//! repeats each until it has a final answer.

use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use tokio::time::{sleep, timeout};
use uuid::Uuid;

use super::world::World;
use super::{api, issuer};
use crate::gate::{Gate, Permit};
use crate::http::answer::{self, Answer};
use crate::http::keying::Keying;
use crate::http::request::tests::head;
use crate::http::request::{Content, segments};
use crate::http::{action, write};

const MAIL: &str = "/mail";
const SCALE: &str = "/scale";
pub(super) const PAY: &str = "/pay";

pub(super) const ROUTES: &str = "scope_prefix = 'jobs/'
    wait = '20ms'
    timeout = '2s'
    route = [
        { path = '/mail' },
        { path = '/scale', intent = '{digest}' },
        { path = '/pay', intent = 'pay {query.value}', idempotent_for = '24h' },
    ]";

#[derive(Debug, Clone, Copy)]
pub(super) struct Step {
    pub(super) path: &'static str,
    pub(super) api: usize,
    pub(super) party: usize,
    value: usize,
    /// Whether it repeats the step before it, but for another API or party.
    pub(super) is_twin: bool,
}

pub(super) struct Job {
    pub(super) steps: Vec<Step>,
    /// How many steps each worker has made. The last one holds the scope.
    pub(super) workers: Vec<usize>,
}

impl Job {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        let mut steps = Vec::new();
        let mut size = 0;
        for number in 0..rng.usize(3..10) {
            let path = [MAIL, SCALE, SCALE, PAY][rng.usize(..4)];
            let mut step = Step {
                path,
                api: 0,
                party: 0,
                value: number,
                is_twin: false,
            };
            if path == SCALE {
                // Sizes come back, but never at once: that would be a retry.
                size = (size + rng.usize(1..3)) % 3;
                step.value = size;
            }
            steps.push(step);
            if rng.usize(..6) == 0 {
                let api = rng.usize(..2);
                steps.push(Step {
                    api,
                    party: 1 - api,
                    is_twin: true,
                    ..step
                });
            }
        }
        Self {
            steps,
            workers: vec![0],
        }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.workers.last() == Some(&self.steps.len())
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Attempt {
    pub(super) job: usize,
    pub(super) worker: usize,
    /// The step's place in the job.
    pub(super) place: usize,
    pub(super) step: Step,
}

#[derive(Debug)]
pub(super) struct Told {
    pub(super) attempt: Attempt,
    pub(super) call: Uuid,
    pub(super) answer: Answer,
}

impl Told {
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.answer.headers().get(name)?.to_str().ok()
    }
}

/// A worker learns of its successor only from a refusal.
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

/// What `http/write.rs` does, without the sockets.
async fn call(world: &World, gate: Arc<Gate>, attempt: Attempt, certificate: &str) -> Told {
    let Step {
        path,
        api,
        party,
        value,
        ..
    } = attempt.step;
    // Where the route has the intent, the key is an SDK's random one.
    let key = match path {
        MAIL => format!("mail-{value}"),
        _ => world.draw(u64::MAX).to_string(),
    };
    let headers = format!(
        "Epoch-Certificate: {certificate}\nIdempotency-Key: {key}\nStripe-Account: {party}"
    );
    let mut head = head(&format!("POST {path}?value={value}"), &headers);
    let site = &world.sites[api];
    let path = segments(path, false).unwrap();
    let route = site
        .routes
        .iter()
        .find(|route| route.matches(&head.method, &path).is_some());
    let rule = route.unwrap().rule.as_ref().unwrap();
    let content = Content::of(&head, b"").unwrap();
    let credentials = site.credentials(&head).unwrap();
    let action = action::of_write(credentials, rule, &head, &content, &Vec::new()).unwrap();

    let call = action.call.as_ref().unwrap().id;
    let keying = Keying::of(rule, &action);
    let effects = rule.effects.clone();
    let world = world.clone();
    let send = async move |permit: Permit| {
        keying.apply(&mut head.headers, &permit);
        let key = head.headers["idempotency-key"].as_bytes().to_vec();
        let is_repetition = permit.is_repetition;
        let answer = api::send(world, attempt, key, permit).await?;
        Ok(write::with_outcome(answer, &effects, is_repetition))
    };
    let passed = match action.idempotent_for {
        Some(_) => {
            gate.pass_idempotent(action, move |permit| send.clone()(permit))
                .await
        }
        None => gate.pass(action, send).await,
    };
    let answer = passed.map_or_else(|refusal| answer::refused(&refusal), answer::passed);
    Told {
        attempt,
        call,
        answer,
    }
}
