//! Measures the CPU time of a Python or TypeScript process that does nothing but hold grants. Each
//! grant has its own session.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use epochctl_drill::launcher::wait;
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::figure::{Figure, Findings};
use crate::machine::cpu_time;
use crate::packages::Language;
use crate::settings::Settings;
use crate::statistics::counted;
use crate::system::cluster::Cluster;
use crate::system::epochd::Epochd;

/// The number of grants that a worker holds, unless `--held` gives a lower number.
const GRANTS_MAX: u64 = 1_000;
/// The worker acquires its grants over about one keepalive period. If it acquired them at once,
/// they would be renewed together, which is cheaper than in a real worker.
const SPREAD_MAX: Duration = Duration::from_millis(3_300);
const TTL: Duration = Duration::from_secs(10);
const WINDOW: Duration = Duration::from_secs(7);

const HOLDER_CPU: Figure = Figure::new("holder's CPU", "% of a core");

pub(super) async fn measure(settings: &Settings) -> Result<Findings> {
    ensure!(
        settings.packages.languages().next().is_some(),
        "it needs --python or --node-modules"
    );
    let grants = settings.held.unwrap_or(GRANTS_MAX).min(GRANTS_MAX);
    let cluster = Cluster::<Epochd>::start(settings).await?;
    let mut findings = Findings::default();
    for language in settings.packages.languages() {
        let case = format!("{}, {}", language.name(), counted(grants, "grant"));
        let percent = hold(&cluster, language, grants, settings).await;
        findings.add(
            &case,
            [(HOLDER_CPU, percent.with_context(|| case.clone())?)],
        );
    }
    Ok(findings)
}

/// Returns the worker's CPU time, in percent of a core.
async fn hold(
    cluster: &Cluster<Epochd>,
    language: Language,
    grants: u64,
    settings: &Settings,
) -> Result<f64> {
    let duration = settings.duration.unwrap_or(WINDOW);
    let plan = json!({
        "task": "hold", "grants": grants, "ttl_s": TTL.as_secs(),
        "spread_s": duration.min(SPREAD_MAX).as_secs_f64(),
    });
    let variables = [cluster.endpoints_variable()?];
    let packages = &settings.packages;
    let mut worker = packages.start(language, &settings.data_dir, &plan, &variables)?;
    let line = wait::bounded("the grants are held", worker.next_line()).await??;
    ensure!(line.as_deref() == Some("held"), "a worker printed {line:?}");
    let pid = worker.pid()?;

    sleep(settings.warm_up()).await;
    let before = cpu_time(pid)?;
    let began = epoch_os::clock::boot();
    if let Ok(early) = timeout(duration, worker.next_line()).await {
        bail!(
            "a worker stopped holding its grants, and printed {:?}",
            early?
        );
    }
    let after = cpu_time(pid)?;
    let elapsed = epoch_os::clock::since(began);

    // The worker fails unless it has kept every grant until now.
    worker.stop();
    let line = wait::bounded("the grants are released", worker.next_line()).await??;
    ensure!(line.is_none(), "a worker printed {line:?}");
    Ok(100.0 * (after - before).div_duration_f64(elapsed))
}
