//! Counts the jobs that have ended, both inside and outside the measurement.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result};

use crate::load::Meter;
use crate::packages::Worker;

/// Clones share the count.
#[derive(Clone)]
pub(super) struct Tally {
    pub(super) meter: Arc<Meter>,
    jobs: Arc<AtomicU64>,
}

impl Tally {
    pub(super) fn new(meter: Arc<Meter>) -> Self {
        Self {
            meter,
            jobs: Arc::default(),
        }
    }

    pub(super) fn jobs(&self) -> u64 {
        self.jobs.load(Ordering::Relaxed)
    }

    pub(super) fn record(&self, until_grant: Duration, until_end: Duration) {
        self.jobs.fetch_add(1, Ordering::Relaxed);
        self.meter.record_grant(until_grant);
        self.meter.record(until_end);
    }

    /// Records a worker program's jobs, and stops the program when the load stops.
    pub(super) async fn follow(self, mut worker: Worker) -> Result<()> {
        while let Some(line) = worker.next_line().await? {
            let time = |text: &str| text.parse().ok().map(Duration::from_micros);
            let times = line.split_once(' ');
            let times = times.and_then(|(grant, end)| time(grant).zip(time(end)));
            let (grant, end) = times.with_context(|| format!("a worker printed {line:?}"))?;
            self.record(grant, end);
            if !self.meter.is_running() {
                worker.stop();
            }
        }
        Ok(())
    }
}
