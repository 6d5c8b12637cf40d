//! Runs the gateways once, from start to crash, and injects faults: handovers, failed commits, and
//! the crash itself.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::sleep;

use super::issuer::Issuer;
use super::worker::work;
use super::world::{JOBS, World, wall_ms};
use crate::gate::Gate;
use crate::ledger::Ledger;
use crate::ledger::error::CommitError;
use crate::ledger::sqlite::{self, Committer};

impl World {
    pub(super) async fn run_until_crash(&self) {
        let gates = [self.start_gateway(), self.start_gateway()];
        let start = |job, worker| tokio::spawn(work(self.clone(), gates.clone(), job, worker));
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

    /// Commits the ledger's jobs, with faults: some commits fail, and some are never confirmed.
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
