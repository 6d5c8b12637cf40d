//! The process that the client starts. It starts the wrapper, and waits for it.
//!
//! MCP clients kill a server, or its process group, a few seconds after they close its input. That
//! would leave a running call in doubt. So the wrapper is a second process in a session of its own,
//! and the kill reaches only the front. The wrapper inherits the pipes: no message is copied.

use std::env;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result};
use rustix::process::{Pid, Signal, getpid, getppid, kill_process, setsid};
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};

use super::child::{exit_code, process_id};

/// The environment variable that gives the wrapper its front's process id. The wrapper's parent id
/// is not enough, because the front may have died.
const VARIABLE: &str = "EPOCH_GATEWAY_FRONT";

/// How often the wrapper checks that its front is alive. It polls, because macOS has no signal for
/// the death of a parent.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The front, as its wrapper sees it.
#[derive(Clone, Copy)]
pub(crate) struct Front(Pid);

impl Front {
    /// Returns this process's front. Returns `None` if the client started this process directly. In
    /// that case this process must [run as the front](Self::run).
    pub(crate) fn of_this_process() -> Option<Self> {
        let id: u32 = env::var(VARIABLE).ok()?.parse().ok()?;
        Pid::from_raw(id.try_into().ok()?).map(Self)
    }

    /// Starts the wrapper with this process's arguments, and returns its exit code.
    pub(crate) async fn run() -> Result<ExitCode> {
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut hangup = signal(SignalKind::hangup())?;
        let by_name = |_no_proc| env::args_os().next().unwrap_or_default().into();
        let program = env::current_exe().unwrap_or_else(by_name);
        let mut wrapper = Command::new(&program)
            .args(env::args_os().skip(1))
            .env(VARIABLE, getpid().to_string())
            .spawn()
            .with_context(|| format!("cannot start {} as the wrapper", program.display()))?;
        loop {
            tokio::select! {
                status = wrapper.wait() => return exit_code("the wrapper", status?),
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
                _ = hangup.recv() => {}
            }
            if let Some(id) = process_id(&wrapper) {
                // Ignore errors, because the wrapper may just have exited.
                _ = kill_process(id, Signal::TERM);
            }
        }
    }

    /// Detaches the wrapper, so that signals to its front's process group do not reach it.
    pub(super) fn detach() -> Result<Self> {
        let front = Self::of_this_process().context("the wrapper has no front")?;
        setsid().with_context(|| format!("cannot start a session; unset {VARIABLE}"))?;
        Ok(front)
    }

    pub(super) fn is_alive(self) -> bool {
        getppid() == Some(self.0)
    }

    pub(super) async fn died(self) {
        while self.is_alive() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
