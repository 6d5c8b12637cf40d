//! Starting, stopping and signalling the nodes, and skewing their clocks.

use std::ffi::OsString;
use std::fs::{self, File};
use std::process::{Child, Command, ExitStatus, Stdio};

use anyhow::{Context as _, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::Cluster;
use crate::binaries::binary;
use crate::{procfs, wait};

impl Cluster {
    /// Sets an environment variable of a node, from its next start on.
    pub fn set_environment(&mut self, id: u64, name: &str, to: impl Into<OsString>) -> Result<()> {
        let variable = (name.to_owned(), to.into());
        self.node_mut(id)?.environment.push(variable);
        Ok(())
    }

    /// Makes every node's wall clock follow [`bend`](Self::bend), from its next start on.
    pub fn make_bendable(&mut self) -> Result<()> {
        for id in self.ids() {
            self.bend(id, 0)?;
            let file = self.folder(id).with_extension("skew");
            self.set_environment(id, "EPOCHD_BEND_CLOCK", file)?;
        }
        Ok(())
    }

    /// Skews a node's wall clock from now on.
    pub fn bend(&self, id: u64, skew_ms: i64) -> Result<()> {
        // Renamed into place, so that the node never reads half a number.
        let new = self.folder(id).with_extension("skew-new");
        fs::write(&new, skew_ms.to_string())?;
        Ok(fs::rename(&new, new.with_extension("skew"))?)
    }

    /// Starts a node, without waiting for it.
    pub fn start_node(&mut self, id: u64) -> Result<()> {
        let log = self.log_path(id);
        let log = File::options().create(true).append(true).open(log)?;
        let mut serve = Command::new(binary("epochd")?);
        serve.args(["serve", "--data-dir"]).arg(self.folder(id));
        serve.args(&self.arguments).stdin(Stdio::null());
        serve.stdout(log.try_clone()?).stderr(log);
        let node = self.node_mut(id)?;
        ensure!(node.process.is_none(), "node {id} is already running");
        node.process = Some(serve.envs(node.environment.clone()).spawn()?);
        Ok(())
    }

    /// Starts every node that is down, and waits until all are ready.
    pub async fn start_all(&mut self) -> Result<()> {
        for id in self.ids() {
            if self.node(id)?.process.is_none() {
                self.start_node(id)?;
            }
        }
        self.all_ready().await
    }

    /// [`start_all`](Self::start_all), by value.
    pub async fn started(mut self) -> Result<Self> {
        self.start_all().await?;
        Ok(self)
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

    /// Starts a node that must exit by itself with `code`. Returns what this process logged.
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

    /// Kills the leader, waits for another, and restarts the killed node. Returns the new leader.
    pub async fn replace_leader(&mut self) -> Result<u64> {
        self.kill(self.leader().await?)?;
        let new = self.leader().await?;
        self.start_all().await?;
        Ok(new)
    }

    /// Ends the current leadership, and waits for the next. A stopped node stays down.
    pub async fn change_leader(&mut self, how: LeaderChange) -> Result<u64> {
        let leader = self.leader().await?;
        match how {
            LeaderChange::Transfer => {
                let client = self.client(leader)?;
                client.post("/v1/leader/transfer", &json!({})).await?.ok()?;
            }
            LeaderChange::Terminate => ensure!(self.terminate(leader).await?.success()),
            LeaderChange::Kill => self.kill(leader)?,
        }
        self.leader().await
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

    /// A running node's resident memory.
    pub fn resident_bytes(&self, id: u64) -> Result<u64> {
        procfs::resident_bytes(self.process(id)?.id())
    }

    fn signal(&self, id: u64, signal: Signal) -> Result<()> {
        Ok(kill_process(Pid::from_child(self.process(id)?), signal)?)
    }

    fn process(&self, id: u64) -> Result<&Child> {
        let process = self.node(id)?.process.as_ref();
        process.with_context(|| format!("node {id} is not running"))
    }
}

/// A way to end a leadership.
#[derive(Debug, Clone, Copy)]
pub enum LeaderChange {
    /// An operator's leader transfer.
    Transfer,
    /// SIGTERM.
    Terminate,
    /// SIGKILL.
    Kill,
}
