//! One client makes one acquire at a time: first alone, then while another floods its own stream.

use anyhow::Result;
use tokio::runtime::{Builder, Handle};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::acquire::{self, Then};
use crate::Settings;
use crate::figure::{Better, Figure, Findings};
use crate::statistics::counted;
use crate::system::epochd::{Epochd, LibraryCaller};
use crate::system::{Cluster, LeaseStore as _};

/// The concurrent callers of the flooding client.
const CALLERS: usize = 5_000;

const RELATIVE_P99: Figure = Figure::cost("p99 over the quiet one", "");
const FLOOD_RATE: Figure = Figure::new("flood's rate", "1/s", Better::Higher);

pub(super) async fn measure(settings: &Settings) -> Result<Findings> {
    let mut cluster = Cluster::<Epochd>::start(settings).await?;
    let gauges = cluster.gauges()?;
    let callers = settings.most_clients_or(CALLERS);
    let sessions = cluster.sessions(callers).await?;
    let mut lone = acquire::start(cluster.batching_callers(1).await?, Then::Keep)?;
    let quiet = lone.warm_window(&gauges, settings).await?;

    let (runtime, _running) = another_thread()?;
    let mut flood = {
        let _entered = runtime.enter();
        acquire::start(LibraryCaller::sharing(&cluster, 1, sessions)?, Then::Keep)?
    };
    flood.window(&gauges, settings.warm_up()).await?;
    let (flooded, flooding) = tokio::try_join!(
        lone.window(&gauges, settings.window()),
        flood.window(&gauges, settings.window())
    )?;
    flood.finish().await?;
    cluster.finish(lone).await?;

    let mut findings = Findings::default();
    findings.add("quiet", quiet.speed());
    let case = format!("beside {}", counted(callers, "caller"));
    findings.add(&case, flooded.speed());
    findings.add(&case, [(RELATIVE_P99, flooded.p99_ms / quiet.p99_ms)]);
    findings.add(&case, [(FLOOD_RATE, flooding.rate)]);
    Ok(findings)
}

/// A runtime that runs until the guard is dropped. On a shared one, the lone client would wait
/// behind the flood's tasks in the generator.
fn another_thread() -> Result<(Handle, DropGuard)> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    let stop = CancellationToken::new();
    let guard = stop.clone().drop_guard();
    std::thread::spawn(move || runtime.block_on(stop.cancelled()));
    Ok((handle, guard))
}
