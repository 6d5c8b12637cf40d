//! Starting, stopping and signalling the nodes, and injecting clock and disk faults.

use std::ffi::OsString;
use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, ExitStatus, Stdio};

use anyhow::{Context as _, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};

use super::LocalCluster;
use crate::launcher::wait;

impl LocalCluster {
    /// Sets an environment variable of a node, from its next start on.
    pub fn set_environment(&mut self, id: u64, name: &str, to: impl Into<OsString>) -> Result<()> {
        let variable = (name.to_owned(), to.into());
        self.node_mut(id)?.environment.push(variable);
        Ok(())
    }

    /// Makes [`bend`](Self::bend) and [`slow_disk`](Self::slow_disk) take effect on every node,
    /// from the node's next start on.
    pub fn make_bendable(&mut self) -> Result<()> {
        for id in self.ids() {
            self.bend(id, 0)?;
            let file = self.folder(id).with_extension("skew");
            self.set_environment(id, "EPOCHD_BEND_CLOCK", &file)?;
            self.set_environment(id, "EPOCHD_SLOW_DISK", file.with_extension("slow"))?;
        }
        Ok(())
    }

    /// Skews a node's wall clock from now on.
    pub fn bend(&self, id: u64, skew_ms: i64) -> Result<()> {
        self.set_number(id, "skew", skew_ms)
    }

    /// Adds `delay_ms` to each flush of a node's log from now on.
    pub fn slow_disk(&self, id: u64, delay_ms: i64) -> Result<()> {
        self.set_number(id, "slow", delay_ms)
    }

    fn set_number(&self, id: u64, extension: &str, number: i64) -> Result<()> {
        // Rename the file into place, so that the node never reads half a number.
        let new = self.folder(id).with_extension("new");
        fs::write(&new, number.to_string())?;
        Ok(fs::rename(&new, new.with_extension(extension))?)
    }

    /// Makes the kernel refuse a running node's writes, until its next start. Mounting a small file
    /// system and filling it would need root, so this function limits the size of the node's files
    /// instead. The limit leaves room for the node's log messages.
    pub fn fill_disk(&self, id: u64) -> Result<()> {
        let bytes = fs::metadata(self.log_path(id))?.len() + (16 << 10);
        limit_file_size(Pid::from_child(self.process(id)?), bytes)
    }

    /// Starts a node, without waiting for it.
    pub fn start_node(&mut self, id: u64) -> Result<()> {
        let log = self.log_path(id);
        let log = File::options().create(true).append(true).open(log)?;
        let mut serve = self.epochd();
        // The node gets its own process group, so that Ctrl-C reaches the drill first.
        serve.env("EPOCHD_DIE_WITH_PARENT", "true").process_group(0);
        serve.args(["serve", "--data-dir"]).arg(self.folder(id));
        serve.args(&self.arguments).stdin(Stdio::null());
        serve.stdout(log.try_clone()?).stderr(log);
        let node = self.node_mut(id)?;
        ensure!(node.process.is_none(), "node {id} is already running");
        node.process = Some(serve.envs(node.environment.clone()).spawn()?);
        Ok(())
    }

    /// Kills a node with SIGKILL.
    pub fn kill(&mut self, id: u64) -> Result<()> {
        let process = self.node_mut(id)?.process.take();
        let mut process = process.with_context(|| format!("node {id} is not running"))?;
        process.kill()?;
        process.wait()?;
        Ok(())
    }

    /// Kills every running node with SIGKILL.
    pub fn kill_all(&mut self) -> Result<()> {
        self.running().into_iter().try_for_each(|id| self.kill(id))
    }

    /// Sends a node SIGTERM, and waits until it has exited.
    pub async fn terminate(&mut self, id: u64) -> Result<ExitStatus> {
        self.signal(id, Signal::TERM)?;
        self.exited(id).await
    }

    /// Waits until a node has exited.
    pub async fn exited(&mut self, id: u64) -> Result<ExitStatus> {
        let slot = &mut self.node_mut(id)?.process;
        let process = slot.as_mut().context("the node was not started")?;
        let exit = async || process.try_wait()?.context("it is still running");
        let status = wait::until("a node has exited", exit).await?;
        *slot = None;
        Ok(status)
    }

    /// Starts a node that is expected to exit by itself with `code`. Returns what the node logged
    /// during this run.
    pub async fn start_fails(&mut self, id: u64, code: i32) -> Result<String> {
        let earlier = self.raw_log(id)?.len();
        self.start_node(id)?;
        let status = self.exited(id).await?;
        let output = self.raw_log(id)?.split_off(earlier);
        ensure!(status.code() == Some(code), "{status}: {output}");
        Ok(output)
    }

    /// Pauses a node with SIGSTOP.
    pub fn pause(&self, id: u64) -> Result<()> {
        self.signal(id, Signal::STOP)
    }

    /// Resumes a node with SIGCONT.
    pub fn resume(&self, id: u64) -> Result<()> {
        self.signal(id, Signal::CONT)
    }

    /// Sends a node SIGHUP, which reloads its certificates.
    pub fn hang_up(&self, id: u64) -> Result<()> {
        self.signal(id, Signal::HUP)
    }

    /// Whether a node's process is alive, paused or not.
    pub fn is_running(&mut self, id: u64) -> Result<bool> {
        match &mut self.node_mut(id)?.process {
            Some(process) => Ok(process.try_wait()?.is_none()),
            None => Ok(false),
        }
    }

    /// The nodes that were started and not stopped since.
    pub fn running(&self) -> Vec<u64> {
        let started = self.nodes.iter().filter(|node| node.process.is_some());
        started.map(|node| node.id).collect()
    }

    /// A running node's process id.
    pub fn pid(&self, id: u64) -> Result<u32> {
        Ok(self.process(id)?.id())
    }

    fn signal(&self, id: u64, signal: Signal) -> Result<()> {
        Ok(kill_process(Pid::from_child(self.process(id)?), signal)?)
    }

    fn process(&self, id: u64) -> Result<&Child> {
        let process = self.node(id)?.process.as_ref();
        process.with_context(|| format!("node {id} is not running"))
    }
}

/// Limits the size of the files that another process writes.
#[cfg(target_os = "linux")]
fn limit_file_size(process: Pid, bytes: u64) -> Result<()> {
    use rustix::process::{Resource, Rlimit, prlimit};
    let limit = Rlimit {
        current: Some(bytes),
        maximum: Some(bytes),
    };
    prlimit(Some(process), Resource::Fsize, limit)?;
    Ok(())
}

/// On macOS, recordings can be checked, but drills do not run.
#[cfg(target_os = "macos")]
fn limit_file_size(_process: Pid, _bytes: u64) -> Result<()> {
    anyhow::bail!("filling a node's disk works only on Linux")
}
