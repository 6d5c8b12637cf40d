//! What PostgreSQL and PgBouncer have in common: a port, a private folder, a user and a process.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use rustix::process::{Pid, Signal, geteuid, kill_process};
use tempfile::TempDir;

use super::programs::program;
use crate::launcher::ports::Ports;
use crate::launcher::wait;

/// The host of every server that listens on TCP.
pub const LOOPBACK: &str = "127.0.0.1";
/// The user `nobody`: PostgreSQL and PgBouncer refuse to run as root.
const NOBODY: u32 = 65_534;

/// A server that speaks PostgreSQL's protocol. Dropping it stops it, and removes its folder.
#[derive(Debug)]
pub(super) struct Daemon {
    process: Option<Child>,
    signal_on_drop: Signal,
    ports: Ports,
    folder: TempDir,
}

impl Daemon {
    /// Claims a port, and creates a new folder under `parent`. It does not start a process yet.
    pub(super) fn new(parent: &Path, signal_on_drop: Signal) -> Result<Self> {
        let folder = TempDir::with_prefix_in("epochd-pg-", parent)?;
        fs::set_permissions(&folder, Permissions::from_mode(0o700))?;
        if geteuid().is_root() {
            chown(&folder, Some(NOBODY), Some(NOBODY))?;
        }
        Ok(Self {
            process: None,
            signal_on_drop,
            ports: Ports::claim()?,
            folder,
        })
    }

    pub(super) fn port(&self) -> u16 {
        self.ports.client()
    }

    pub(super) fn path(&self) -> &Path {
        self.folder.path()
    }

    pub(super) fn pid(&self) -> Result<u32> {
        Ok(self.process.as_ref().context("no server was started")?.id())
    }

    /// Builds a command that runs in the server's folder, as the server's user.
    pub(super) fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        if geteuid().is_root() {
            command.uid(NOBODY).gid(NOBODY);
        }
        command.current_dir(self.path()).env("LC_ALL", "C");
        // Remove these two variables. Either of them could connect a standby to the operator's real
        // database, whatever host the standby is given.
        command.env_remove("PGHOSTADDR").env_remove("PGSERVICE");
        command
    }

    /// Starts the process, and waits until it accepts connections at `host`.
    pub(super) async fn start(&mut self, mut command: Command, host: &str) -> Result<()> {
        ensure!(self.process.is_none(), "the server is already running");
        let log_path = self.path().join("log");
        let log = File::options().create(true).append(true).open(&log_path)?;
        command.stdin(Stdio::null());
        let child = command.stdout(log.try_clone()?).stderr(log).spawn();
        self.process = Some(child.with_context(|| format!("cannot run {command:?}"))?);

        let mut probe = tokio::process::Command::new(program("pg_isready"));
        // The user does not have to exist, because even a refused login shows that the server is
        // ready.
        probe.args(["-U", "test", "-d", "postgres"]);
        probe.args(["-h", host, "-p", &self.port().to_string()]);
        probe.stdout(Stdio::null());
        let ready = async || {
            let status = probe.status().await?;
            ensure!(status.success(), fs::read_to_string(&log_path)?);
            Ok(())
        };
        wait::until("the database is ready", ready).await
    }

    /// If the process runs, signals it and blocks until it has exited.
    pub(super) fn stop(&mut self, signal: Signal) -> Result<()> {
        if let Some(mut child) = self.process.take() {
            kill_process(Pid::from_child(&child), signal)?;
            child.wait()?;
        }
        Ok(())
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        drop(self.stop(self.signal_on_drop));
    }
}
