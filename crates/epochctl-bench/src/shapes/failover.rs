//! Measures the time without a grant after the leader fails. After SIGKILL the kernel resets the
//! leader's connections. After SIGSTOP nothing answers, as when a machine vanishes. After SIGTERM
//! the leader hands over its leadership before it exits.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use epochctl_drill::launcher::wait;
use rustix::process::{Pid, Signal, kill_process};

use crate::Settings;
use crate::figure::{Figure, Findings};
use crate::probe::Probe;
use crate::system::{Cluster, System};

/// How long the probe runs before the fault, so that the client has connected and found the leader.
const BEFORE: Duration = Duration::from_millis(300);
/// A call that begins this long after the signal cannot be answered by the old leader.
const SIGNAL_DELAY_MAX: Duration = Duration::from_millis(100);

pub(super) async fn measure<S: System>(settings: &Settings) -> Result<Findings> {
    let mut findings = Findings::default();
    let mut cases = vec![("kill -9", Signal::KILL), ("SIGSTOP", Signal::STOP)];
    if !settings.quick {
        cases.push(("SIGTERM", Signal::TERM));
    }
    for (case, signal) in cases {
        let mut cluster = Cluster::<S>::start(settings).await?;
        let (_, session) = cluster.client().await?;
        let mut probe = Probe::new(&cluster, session)?;
        probe
            .until_granted(epoch_os::clock::boot() + BEFORE)
            .await?;
        let leader = cluster.nodes.pid(cluster.leader)?;
        let leader = Pid::from_raw(leader.try_into()?).context("no process id")?;
        let failed = epoch_os::clock::boot();
        kill_process(leader, signal)?;
        while signal == Signal::TERM && cluster.nodes.is_running(cluster.leader)? {
            ensure!(
                epoch_os::clock::since(failed) < wait::BOUND,
                "the leader ignores SIGTERM"
            );
            probe.until_granted(epoch_os::clock::boot()).await?;
        }
        probe
            .until_granted(epoch_os::clock::boot() + SIGNAL_DELAY_MAX)
            .await?;
        let gap = probe.longest_gap(failed);
        findings.add(case, [(Figure::GAP, gap.as_secs_f64())]);
    }
    Ok(findings)
}
