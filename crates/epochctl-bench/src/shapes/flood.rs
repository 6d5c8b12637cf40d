//! One client makes one acquire at a time: first alone, then while another client floods its own
//! stream with calls.

use anyhow::Result;
use tokio::runtime::{Builder, Handle};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::acquire::{self, Then};
use crate::Settings;
use crate::figure::{Better, Figure, Findings};
use crate::statistics::counted;
use crate::system::epochd::{Epochd, LibraryCaller};
use crate::system::{Cluster, LeaseStore as _};

/// The flooding client's number of concurrent callers, in each case. The scorecard shows the first
/// case.
const CALLERS: [usize; 2] = [256, 5_000];
/// The fewest calls that the lone client makes in each case. The p99 is determined by the slowest
/// 1 % of calls, and this minimum ensures that there are at least ten of those.
const CALLS_MIN: u64 = 1_000;

const FLOOD_RATE: Figure = Figure::new("flood's rate", "1/s", Better::Higher);
const CALLS: Figure = Figure::new("calls measured", "", Better::Neither);

pub(super) async fn measure(settings: &Settings) -> Result<Findings> {
    let counts = settings.clients_or(match settings.scorecard {
        true => &CALLERS[..1],
        false => &CALLERS,
    });
    let mut cluster = Cluster::<Epochd>::start(settings).await?;
    let gauges = cluster.gauges()?;
    let mut lone = acquire::start(cluster.batching_callers(1).await?, Then::Keep)?;
    lone.window(&gauges, settings.warm_up()).await?;
    let quiet = lone
        .window_of(&gauges, settings.window(), CALLS_MIN)
        .await?;
    let mut findings = Findings::default();
    findings.add("quiet", quiet.speed());
    findings.add("quiet", [(CALLS, quiet.operations)]);

    let (runtime, _running) = another_thread()?;
    for callers in counts {
        let sessions = cluster.sessions(callers).await?;
        let mut flood = {
            let _entered = runtime.enter();
            acquire::start(LibraryCaller::sharing(&cluster, 1, sessions)?, Then::Keep)?
        };
        flood.window(&gauges, settings.warm_up()).await?;
        let (flooded, flooding) = tokio::try_join!(
            lone.window_of(&gauges, settings.window(), CALLS_MIN),
            flood.window(&gauges, settings.window())
        )?;
        flood.finish().await?;
        let case = format!("beside {}", counted(callers, "caller"));
        let figures = [
            (Figure::RELATIVE_P99, flooded.p99_ms / quiet.p99_ms),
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
