//! Runs clients in a loop, and measures the clients and the servers during a window of time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use epochctl_drill::launcher::wait;
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::figure::Figure;
use crate::machine::{cpu_time, family_cpu_time};

/// The highest latency that the histograms store. A longer latency is recorded as this value.
const LATENCY_MAX_US: u64 = 3_600_000_000;
/// A measurement that has too few operations is extended, up to this multiple of its planned
/// duration.
const STRETCH_MAX: u32 = 10;
/// How often an extended measurement checks whether it has enough operations.
const COUNT_INTERVAL: Duration = Duration::from_millis(20);

/// Where clients record their operations.
pub(crate) struct Meter {
    latencies_us: Mutex<Histogram<u64>>,
    grants_us: Mutex<Histogram<u64>>,
    is_running: AtomicBool,
}

impl Meter {
    pub(crate) fn is_running(&self) -> bool {
        self.is_running.load(Ordering::Relaxed)
    }

    /// Counts one operation that has succeeded.
    pub(crate) fn record(&self, latency: Duration) {
        self.latencies_us.lock().saturating_record(in_us(latency));
    }

    /// Records the time until the grant, for an operation that does more than acquire.
    pub(crate) fn record_grant(&self, latency: Duration) {
        self.grants_us.lock().saturating_record(in_us(latency));
    }

    fn operations(&self) -> u64 {
        self.latencies_us.lock().len()
    }
}

fn in_us(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// The processes whose CPU time a load uses.
#[derive(Default)]
pub(crate) struct Gauges {
    /// The process ids of the cluster's nodes.
    pub(crate) servers: Vec<u32>,
    /// The PostgreSQL servers that jobs write to.
    pub(crate) databases: Vec<u32>,
    /// The id of the process that makes the calls. `None` means this process.
    pub(crate) generator: Option<u32>,
}

impl Gauges {
    /// Reads the running total of each cost.
    fn read(&self) -> Result<Vec<(Figure, f64)>> {
        let in_us = |time: Duration| time.as_secs_f64() * 1e6;
        let mut totals = Vec::new();
        if !self.databases.is_empty() {
            let times = self.databases.iter().copied().map(family_cpu_time);
            totals.push((Figure::DATABASE_CPU, in_us(times.sum::<Result<_>>()?)));
        }
        if !self.servers.is_empty() {
            let times = self.servers.iter().copied().map(cpu_time);
            totals.push((Figure::SERVERS_CPU, in_us(times.sum::<Result<_>>()?)));
        }
        let generator = self.generator.unwrap_or_else(std::process::id);
        totals.push((Figure::GENERATOR_CPU, in_us(cpu_time(generator)?)));
        Ok(totals)
    }
}

/// What happened during one stretch of a load.
pub(crate) struct Window {
    /// Operations a second.
    pub(crate) rate: f64,
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
    /// Zero, unless the clients call [`Meter::record_grant`].
    pub(crate) grant_p50_ms: f64,
    pub(crate) operations: f64,
    /// The costs per operation.
    costs: Vec<(Figure, f64)>,
}

impl Window {
    /// The rate and the latency.
    pub(crate) fn speed(&self) -> [(Figure, f64); 3] {
        [
            (Figure::RATE, self.rate),
            (Figure::P50, self.p50_ms),
            (Figure::P99, self.p99_ms),
        ]
    }

    /// The speed and the costs.
    pub(crate) fn figures(&self) -> impl Iterator<Item = (Figure, f64)> {
        self.speed().into_iter().chain(self.costs.iter().copied())
    }
}

/// A set of running clients. Dropping the load aborts them.
pub(crate) struct Load {
    meter: Arc<Meter>,
    clients: JoinSet<Result<()>>,
}

impl Load {
    pub(crate) fn new() -> Result<Self> {
        let meter = Meter {
            latencies_us: Mutex::new(Histogram::new_with_max(LATENCY_MAX_US, 3)?),
            grants_us: Mutex::new(Histogram::new_with_max(LATENCY_MAX_US, 3)?),
            is_running: AtomicBool::new(true),
        };
        Ok(Self {
            meter: Arc::new(meter),
            clients: JoinSet::new(),
        })
    }

    pub(crate) fn meter(&self) -> Arc<Meter> {
        Arc::clone(&self.meter)
    }

    /// Starts a client, which must loop while [`Meter::is_running`].
    pub(crate) fn spawn(&mut self, client: impl Future<Output = Result<()>> + Send + 'static) {
        self.clients.spawn(client);
    }

    /// Measures for `duration`, or until the first operation if that takes longer. Fails as soon as
    /// a client fails.
    pub(crate) async fn window(&mut self, gauges: &Gauges, duration: Duration) -> Result<Window> {
        self.window_of(gauges, duration, 0).await
    }

    /// Works like [`window`](Self::window), but keeps measuring until the number of finished
    /// operations reaches `operations`. It measures for at most [`STRETCH_MAX`] times `duration`.
    pub(crate) async fn window_of(
        &mut self,
        gauges: &Gauges,
        duration: Duration,
        operations: u64,
    ) -> Result<Window> {
        let before = gauges.read()?;
        self.meter.latencies_us.lock().reset();
        self.meter.grants_us.lock().reset();
        let began = epoch_os::clock::boot();
        let passed = async {
            tokio::time::sleep(duration).await;
            while self.meter.operations() < operations
                && epoch_os::clock::since(began) < duration * STRETCH_MAX
            {
                tokio::time::sleep(COUNT_INTERVAL).await;
            }
            wait::until("an operation has succeeded", async || {
                ensure!(self.meter.operations() > 0, "no call returns");
                Ok(())
            })
            .await
        };
        tokio::select! {
            passed = passed => passed?,
            Some(ended) = self.clients.join_next() => {
                ended?.context("a call failed")?;
                bail!("a client has stopped early");
            }
        }
        let latencies_us = self.meter.latencies_us.lock().clone();
        let grant_p50_us = self.meter.grants_us.lock().value_at_quantile(0.5);
        let elapsed = epoch_os::clock::since(began);
        let after = gauges.read()?;
        let operations = latencies_us.len() as f64;
        let quantile_ms = |quantile| latencies_us.value_at_quantile(quantile) as f64 / 1e3;
        let cost = |((figure, after), (_, before))| (figure, (after - before) / operations);
        Ok(Window {
            rate: operations / elapsed.as_secs_f64(),
            p50_ms: quantile_ms(0.5),
            p99_ms: quantile_ms(0.99),
            grant_p50_ms: grant_p50_us as f64 / 1e3,
            operations,
            costs: after.into_iter().zip(before).map(cost).collect(),
        })
    }

    /// Lets every client finish its operation, so that no operation spills into the next
    /// measurement.
    pub(crate) async fn finish(self) -> Result<()> {
        self.meter.is_running.store(false, Ordering::Relaxed);
        let ended = wait::bounded("the clients have ended", wait::all(self.clients)).await?;
        ended.map(drop).context("a call failed")
    }
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    #[tokio::test]
    async fn a_window_has_only_the_operations_that_ended_in_it() {
        let mut load = Load::new().unwrap();
        let meter = load.meter();
        meter.record(Duration::from_secs(9));
        load.spawn(async move {
            (1..=10).for_each(|number| meter.record(Duration::from_micros(100 * number)));
            std::future::pending().await
        });
        let window = load.window(&Gauges::default(), Duration::ZERO).await;
        let window = window.unwrap();
        assert_eq!((window.p50_ms, window.p99_ms), (0.5, 1.0));
    }

    #[tokio::test]
    async fn a_failed_call_fails_the_window_at_once() {
        let mut load = Load::new().unwrap();
        load.spawn(async { Err(anyhow!("refused")) });
        let window = load.window(&Gauges::default(), wait::BOUND).await;
        let error = window.err().unwrap();
        assert_eq!(format!("{error:#}"), "a call failed: refused");
    }
}
