//! Observes the possible causes of a slow period: the hypervisor, the disk, and the nodes'
//! snapshots.

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use tokio::task::spawn_blocking;

use crate::figure::{Better, Figure};
use crate::load::Window;
use crate::machine::{FlushProbe, Ticks};
use crate::saves::Saves;
use crate::system::epochd::Epochd;

/// How often the disk is probed. A disk stall of 600 ms is enough to set the p99 of a whole minute,
/// so the interval is well below 600 ms.
const FLUSH_INTERVAL: Duration = Duration::from_millis(50);

const SLOWEST_FLUSH: Figure = Figure::cost("slowest fdatasync", "ms");
const STEAL: Figure = Figure::cost("steal", "% of CPU time");
const IDLE: Figure = Figure::new("idle", "% of CPU time", Better::Neither);
const SNAPSHOTS: Figure = Figure::new("snapshots", "finished", Better::Neither);
const STATE_CACHES: Figure = Figure::new("checkpoints", "finished", Better::Neither);

/// Observes the nodes, the machine and the disk of `data` while `period` is measured.
pub(super) async fn during(
    period: impl Future<Output = Result<Window>>,
    nodes: &Epochd,
    data: &Path,
) -> Result<(Window, [(Figure, f64); 5])> {
    let mut saves = Saves::from_now(nodes).await?;
    let before = Ticks::now()?;
    let probe = Arc::new(FlushProbe::new(data)?);
    let mut slowest = Duration::ZERO;
    let window = tokio::select! {
        window = period => window?,
        Err(error) = saves.keep_counting() => return Err(error),
        Err(error) = keep_flushing(probe, &mut slowest) => return Err(error),
    };
    saves.count().await?;
    let after = Ticks::now()?;
    let all = after.all.saturating_sub(before.all).max(1);
    let percent = |ticks: u64| 100.0 * ticks as f64 / all as f64;
    let causes = [
        (SLOWEST_FLUSH, slowest.as_secs_f64() * 1e3),
        (STEAL, percent(after.stolen.saturating_sub(before.stolen))),
        (IDLE, percent(after.idle.saturating_sub(before.idle))),
        (SNAPSHOTS, f64::from(saves.snapshots)),
        (STATE_CACHES, f64::from(saves.state_caches)),
    ];
    Ok((window, causes))
}

async fn keep_flushing(probe: Arc<FlushProbe>, slowest: &mut Duration) -> Result<Infallible> {
    loop {
        let probe = Arc::clone(&probe);
        *slowest = spawn_blocking(move || probe.time()).await??.max(*slowest);
        tokio::time::sleep(FLUSH_INTERVAL).await;
    }
}
