//! Measures the CPU time of a Python or TypeScript process that does nothing but hold grants. Each
//! grant has its own session.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use epochctl_drill::launcher::wait;
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::job::TTL;
use crate::Settings;
use crate::figure::{Figure, Findings};
use crate::packages::Language;
use crate::platform::cpu_time;
use crate::statistics::counted;
use crate::system::Cluster;
use crate::system::epochd::Epochd;

/// The number of grants that a worker holds, unless `--held` gives a lower number.
const GRANTS_MAX: u64 = 1_000;
/// The worker acquires its grants over about one keepalive period. If it acquired them at once,
/// they would be renewed together, which is cheaper than in a real worker.
const SPREAD_MAX: Duration = Duration::from_millis(3_300);
const NODES_CPU: Figure = Figure::cost("all nodes' CPU", Figure::HOLDER_CPU.unit);

pub(super) async fn measure(settings: &Settings) -> Result<Findings> {
    let named = settings.held.iter().copied().filter(|count| *count > 0);
    let grants = named.fold(GRANTS_MAX, u64::min);
    let cluster = Cluster::<Epochd>::start(settings).await?;
    let mut findings = Findings::default();
    for language in settings.packages.languages() {
        let case = format!("{}, {}", language.name(), counted(grants, "grant"));
        let figures = hold(&cluster, language, grants, settings).await;
        findings.add(&case, figures.with_context(|| case.clone())?);
    }
    Ok(findings)
}

async fn hold(
    cluster: &Cluster<Epochd>,
    language: Language,
    grants: u64,
    settings: &Settings,
) -> Result<[(Figure, f64); 2]> {
    let duration = settings.duration_or(4, 7);
    let plan = json!({
        "task": "hold", "grants": grants, "ttl_s": TTL.as_secs(),
        "spread_s": duration.min(SPREAD_MAX).as_secs_f64(),
    });
    let variables = [cluster.endpoints_variable()?];
    let packages = &settings.packages;
    let mut worker = packages.start(language, &settings.data, &plan, &variables)?;
    let line = wait::bounded("the grants are held", worker.next_line()).await??;
    ensure!(line.as_deref() == Some("held"), "a worker printed {line:?}");
    let (pid, gauges) = (worker.pid()?, cluster.gauges()?);
    let read = || anyhow::Ok([cpu_time(pid)?, gauges.cpu_times()?.into_iter().sum()]);

    sleep(settings.warm_up()).await;
    let before = read()?;
    let began = epoch_os::clock::boot();
    if let Ok(early) = timeout(duration, worker.next_line()).await {
        bail!(
            "a worker stopped holding its grants, and printed {:?}",
            early?
        );
    }
    let after = read()?;
    let elapsed = epoch_os::clock::since(began);

    // The worker fails unless it has kept every grant until now.
    worker.stop();
    let line = wait::bounded("the grants are released", worker.next_line()).await??;
    ensure!(line.is_none(), "a worker printed {line:?}");
    let percent = |index: usize| 100.0 * (after[index] - before[index]).div_duration_f64(elapsed);
    Ok([(Figure::HOLDER_CPU, percent(0)), (NODES_CPU, percent(1))])
}
