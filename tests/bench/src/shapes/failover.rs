//! Measures the time without a grant after the leader fails. After SIGKILL the kernel resets the
//! leader's connections. After SIGSTOP nothing answers, as when a machine vanishes.

use std::time::Duration;

use anyhow::{Context as _, Result};
use rustix::process::{Pid, Signal, kill_process};

use crate::figure::{Figure, Findings};
use crate::probe::Probe;
use crate::settings::Settings;
use crate::system::System;
use crate::system::cluster::Cluster;

/// How long the probe runs before the fault, so that the client has connected and found the leader.
const BEFORE: Duration = Duration::from_millis(300);
/// A call that begins this long after the signal cannot be answered by the old leader.
const SIGNAL_DELAY_MAX: Duration = Duration::from_millis(100);

const GAP: Figure = Figure::new("time without a grant", "s");

pub(super) async fn measure<S: System>(settings: &Settings) -> Result<Findings> {
    let mut findings = Findings::default();
    for (case, signal) in [("kill -9", Signal::KILL), ("SIGSTOP", Signal::STOP)] {
        let cluster = Cluster::<S>::start(settings).await?;
        let (_, session) = cluster.client().await?;
        let mut probe = Probe::new(&cluster, session)?;
        probe
            .until_granted(epoch_os::clock::boot() + BEFORE)
            .await?;
        let leader = cluster.nodes.pid(cluster.leader)?;
        let leader = Pid::from_raw(leader.try_into()?).context("no process id")?;
        let failed = epoch_os::clock::boot();
        kill_process(leader, signal)?;
        probe
            .until_granted(epoch_os::clock::boot() + SIGNAL_DELAY_MAX)
            .await?;
        let gap = probe.longest_gap(failed);
        findings.add(case, [(GAP, gap.as_secs_f64())]);
    }
    Ok(findings)
}
