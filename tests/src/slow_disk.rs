//! Slowing a running node's disk flushes, through an `LD_PRELOAD` shim.

use std::fs;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use crate::cluster::Cluster;

/// Compiles the shim, and loads it into every node from its next start on.
pub fn install(cluster: &mut Cluster) -> Result<()> {
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/shims/slow_sync.c");
    let library = cluster.path().join("slow_sync.so");
    let mut cc = Command::new("cc");
    cc.args([
        "-shared", "-fPIC", "-O1", "-Wall", "-Werror", source, "-ldl",
    ]);
    let status = cc.arg("-o").arg(&library).status().context("starting cc")?;
    ensure!(status.success(), "the shim does not compile");
    for id in cluster.ids() {
        let control = cluster.folder(id).with_extension("slow");
        cluster.set_environment(id, "LD_PRELOAD", &library)?;
        cluster.set_environment(id, "SLOW_SYNC_FILE", control)?;
    }
    Ok(())
}

/// Adds `delay_ms` to each of a node's flushes from now on.
pub fn delay(cluster: &Cluster, id: u64, delay_ms: u64) -> Result<()> {
    let control = cluster.folder(id).with_extension("slow");
    Ok(fs::write(control, delay_ms.to_string())?)
}
