//! One client makes one acquire at a time: first alone, then while another client floods its own
//! stream with calls.

use anyhow::Result;
use tokio::runtime::{Builder, Handle};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::acquire;
use crate::figure::{Figure, Findings};
use crate::settings::Settings;
use crate::statistics::counted;
use crate::system::cluster::Cluster;
use crate::system::epochd::Epochd;

/// The flooding client's number of concurrent callers.
const CALLERS: usize = 256;
/// The fewest calls that the lone client makes in each case. The p99 is determined by the slowest
/// 1 % of calls, and this minimum ensures that there are at least ten of those.
const CALLS_MIN: u64 = 1_000;

const RELATIVE_P99: Figure = Figure::new("p99 over the quiet one", "");
const FLOOD_RATE: Figure = Figure::new("flood's rate", "1/s");
const CALLS: Figure = Figure::new("calls measured", "");

pub(super) async fn measure(settings: &Settings) -> Result<Findings> {
    let mut cluster = Cluster::<Epochd>::start(settings).await?;
    let gauges = cluster.gauges()?;
    let session = cluster.sessions(1).await?;
    let mut lone = acquire::start(cluster.library_callers(1, session)?)?;
    lone.window(&gauges, settings.warm_up()).await?;
    let quiet = lone
        .window_of(&gauges, settings.window(), CALLS_MIN)
        .await?;
    let mut findings = Findings::default();
    findings.add("quiet", quiet.speed());
    findings.add("quiet", [(CALLS, quiet.operations)]);

    let (runtime, _running) = another_thread()?;
    for callers in settings.clients_or(&[CALLERS]) {
        let sessions = cluster.sessions(callers).await?;
        let mut flood = {
            let _entered = runtime.enter();
            acquire::start(cluster.library_callers(1, sessions)?)?
        };
        flood.window(&gauges, settings.warm_up()).await?;
        let (flooded, flooding) = tokio::try_join!(
            lone.window_of(&gauges, settings.window(), CALLS_MIN),
            flood.window(&gauges, settings.window())
        )?;
        flood.finish().await?;
        let case = format!("beside {}", counted(callers, "caller"));
        let figures = [
            (RELATIVE_P99, flooded.p99_ms / quiet.p99_ms),
            (FLOOD_RATE, flooding.rate),
            (CALLS, flooded.operations),
        ];
        findings.add(&case, flooded.speed().into_iter().chain(figures));
    }
    cluster.finish(lone).await?;
    Ok(findings)
}

/// Starts a runtime on another thread. The runtime runs until the returned guard is dropped. On a
/// shared runtime, the lone client would wait behind the flood's tasks.
fn another_thread() -> Result<(Handle, DropGuard)> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    let stop = CancellationToken::new();
    let guard = stop.clone().drop_guard();
    std::thread::spawn(move || runtime.block_on(stop.cancelled()));
    Ok((handle, guard))
}
