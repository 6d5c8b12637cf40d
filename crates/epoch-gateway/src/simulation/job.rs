//! A job is a list of writes. A run records each try of a write: the answer that its caller got,
//! and what the API did.

use fastrand::Rng;
use uuid::Uuid;

use crate::http::answer::Answer;

pub(super) const MAIL: &str = "/mail";
/// Writes to this path have the name of their step, and their requests recur.
pub(super) const SCALE: &str = "/scale";
pub(super) const PAY: &str = "/pay";

pub(super) const ROUTES: &str = "scope_prefix = 'jobs/'
    wait = '20ms'
    timeout = '2s'
    route = [
        { path = '/mail' },
        { path = '/scale' },
        { path = '/pay', intent = 'pay {query.value}', idempotent_for = '24h' },
    ]";

#[derive(Debug, Clone, Copy)]
pub(super) struct Step {
    pub(super) path: &'static str,
    pub(super) api: usize,
    pub(super) party: usize,
    pub(super) value: usize,
    /// Whether this step repeats the previous one, but for another API or party.
    pub(super) is_twin: bool,
}

pub(super) struct Job {
    pub(super) steps: Vec<Step>,
    /// How many steps each worker has made. The last worker holds the scope.
    pub(super) workers: Vec<usize>,
}

impl Job {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        let mut steps = Vec::new();
        for number in 0..rng.usize(3..10) {
            let path = [MAIL, SCALE, SCALE, PAY][rng.usize(..4)];
            let step = Step {
                path,
                api: 0,
                party: 0,
                value: number,
                is_twin: false,
            };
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

/// A write that has taken effect at an API.
#[derive(Debug)]
pub(super) struct AppliedWrite {
    pub(super) attempt: Attempt,
    pub(super) call: Uuid,
    pub(super) key: Vec<u8>,
}
