//! All that outlasts a crash of the gateways, and the faults that come between crashes.

use std::sync::Arc;
use std::time::Duration;

use epoch_guard::ledger::{Finish, Outcome, Resolution};
use epoch_guard::sqlite::SqliteLedger;
use fastrand::Rng;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::api::AppliedWrite;
use super::issuer::{Issuer, START_S};
use super::job::{self, Job, PAY, ROUTES, Told};
use crate::clock::simulated;
use crate::gate::Gate;
use crate::http::site::Site;
use crate::ledger::Ledger;
use crate::ledger::error::CommitError;
use crate::ledger::sqlite::{self, Committer};
use crate::settings::Settings;

const JOBS: usize = 8;
/// Above the routes' time-out.
const DELAY_MS_MAX: u64 = 4_000;

#[derive(Clone)]
pub(super) struct World {
    state: Arc<Mutex<State>>,
    /// One for each API.
    pub(super) sites: Arc<[Site; 2]>,
}

pub(super) struct State {
    rng: Rng,
    ledger: SqliteLedger,
    pub(super) jobs: Vec<Job>,
    pub(super) calls: usize,
    pub(super) told: Vec<Told>,
    pub(super) effects: Vec<AppliedWrite>,
    pub(super) events: Vec<&'static str>,
}

fn wall_ms() -> u64 {
    START_S * 1_000 + epoch_clock::ms(simulated::now().unwrap())
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let state = State {
            jobs: (0..JOBS).map(|_| Job::draw(&mut rng)).collect(),
            rng,
            ledger: SqliteLedger::open(":memory:".as_ref()).unwrap(),
            calls: 0,
            told: Vec::new(),
            effects: Vec::new(),
            events: Vec::new(),
        };
        let sites = ["one", "other"].map(|name| {
            let file = format!("upstream = 'http://{name}.invalid'\n{ROUTES}");
            Site::new(Settings::parse(&file).unwrap(), true).unwrap()
        });
        Self {
            state: Arc::new(Mutex::new(state)),
            sites: Arc::new(sites),
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(super) fn draw(&self, below: u64) -> u64 {
        self.lock().rng.u64(..below)
    }

    /// Mostly short.
    pub(super) async fn delay(&self) {
        let ms_max = if self.draw(12) == 0 { DELAY_MS_MAX } else { 40 };
        sleep(Duration::from_millis(self.draw(ms_max))).await;
    }

    pub(super) fn is_finished(&self) -> bool {
        self.lock().jobs.iter().all(Job::is_finished)
    }

    pub(super) async fn run_until_crash(&self) {
        let gates = [self.start_gateway(), self.start_gateway()];
        let start = |job, worker| tokio::spawn(job::work(self.clone(), gates.clone(), job, worker));
        for job in 0..JOBS {
            for worker in 0..self.lock().jobs[job].workers.len() {
                start(job, worker);
            }
        }
        while !self.is_finished() {
            sleep(Duration::from_millis(self.draw(1_000))).await;
            let mut state = self.lock();
            state.resolve_doubts();
            let job = state.rng.usize(..JOBS);
            let successor = state.jobs[job].workers.len();
            if state.rng.bool() && successor < 4 {
                state.events.push("handover");
                state.jobs[job].workers.push(0);
                start(job, successor);
            } else if state.rng.usize(..12) == 0 {
                return state.events.push("crash");
            }
        }
    }

    fn start_gateway(&self) -> Arc<Gate> {
        let (committer, queue) = Committer::with_queue();
        tokio::spawn(self.clone().commit(queue));
        Gate::new(Ledger::Sqlite(committer), Issuer::new())
    }

    /// Some commits fail, and some are never confirmed.
    async fn commit(self, mut queue: mpsc::Receiver<sqlite::Job>) {
        let mut unconfirmed = Vec::new();
        while let Some(job) = queue.recv().await {
            let fault = self.draw(100);
            if fault == 0 {
                drop(job.committed.send(Err(CommitError::FileLost)));
                continue;
            }
            let mut state = self.lock();
            let mut batch = state.ledger.batch(true, wall_ms).unwrap();
            job.operation.unwrap()(&mut batch).unwrap();
            batch.commit().unwrap();
            match fault {
                1 => unconfirmed.push(job.committed),
                _ => drop(job.committed.send(Ok(()))),
            }
        }
    }
}

impl State {
    /// An operator looks each call up once the API can no longer act on it. Payments need nobody.
    fn resolve_doubts(&mut self) {
        let batch = self.ledger.batch(true, wall_ms).unwrap();
        for call in batch.calls(false).unwrap() {
            if call.doubted_ms <= DELAY_MS_MAX || call.summary.ends_with(PAY) {
                continue;
            }
            let is_done = self.effects.iter().any(|effect| effect.call == call.id);
            let finish = Finish {
                call: call.id,
                outcome: if is_done {
                    Outcome::Done(Vec::new())
                } else {
                    Outcome::NotDone
                },
                resolution: Some(Resolution {
                    by: "operator".into(),
                    note: "looked it up".into(),
                }),
            };
            batch.finish(&finish).unwrap().unwrap();
            self.events.push("resolved");
        }
        batch.commit().unwrap();
    }
}
