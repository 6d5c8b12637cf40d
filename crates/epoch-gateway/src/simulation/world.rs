//! The part of the simulation's state that survives a crash of the gateways.

use std::sync::Arc;
use std::time::Duration;

use epoch_guard::ledger::{Finish, Outcome, Resolution};
use epoch_guard::sqlite::SqliteLedger;
use fastrand::Rng;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::sleep;

use super::issuer::START_S;
use super::job::{AppliedWrite, Job, PAY, ROUTES, Told};
use crate::clock::simulated;
use crate::http::site::Site;
use crate::settings::Settings;

pub(super) const JOBS: usize = 8;
/// The longest delay, which is above the routes' time-out.
const DELAY_MS_MAX: u64 = 4_000;

#[derive(Clone)]
pub(super) struct World {
    state: Arc<Mutex<State>>,
    /// One site for each API.
    pub(super) sites: Arc<[Site; 2]>,
}

pub(super) struct State {
    pub(super) rng: Rng,
    pub(super) ledger: SqliteLedger,
    pub(super) jobs: Vec<Job>,
    pub(super) calls: usize,
    pub(super) told: Vec<Told>,
    pub(super) effects: Vec<AppliedWrite>,
    pub(super) events: Vec<&'static str>,
}

pub(super) fn wall_ms() -> u64 {
    START_S * 1_000 + epoch_os::clock::ms(simulated::now().unwrap())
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

    /// Sleeps for a random time, which is usually short.
    pub(super) async fn delay(&self) {
        let ms_max = if self.draw(12) == 0 { DELAY_MS_MAX } else { 40 };
        sleep(Duration::from_millis(self.draw(ms_max))).await;
    }

    pub(super) fn is_finished(&self) -> bool {
        self.lock().jobs.iter().all(Job::is_finished)
    }
}

impl State {
    /// Resolves doubts as an operator would, once the API can no longer act on the call. Doubts
    /// about payments are left to the gateway, which resends them.
    pub(super) fn resolve_doubts(&mut self) {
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
