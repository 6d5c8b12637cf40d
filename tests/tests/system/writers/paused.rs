//! Holds a write at a chosen point, and then stops the write's processes with SIGSTOP.

use anyhow::{Context as _, Result};
use epoch_tests::command_line::{ProcessOutput, Subprocess, captured};
use epoch_tests::s3::{Exchange, S3Proxy};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::process::Command;

/// What keeps a write at its point.
pub(crate) enum Hold {
    /// A process, and the signal to that process that lets the write continue.
    Process(u32, Signal),
    Request(Box<Exchange>, S3Proxy),
}

pub(crate) struct Paused {
    process: Subprocess,
    leftovers: Leftovers,
}

/// Ends the stopped processes of a test that has failed.
struct Leftovers {
    group: Option<Pid>,
    hold: Option<Hold>,
}

fn pid(id: u32) -> Result<Pid> {
    Pid::from_raw(id.cast_signed()).context("process id 0")
}

impl Paused {
    /// Starts a write, and stops it at its pause point. The callback `reached` gets the process id,
    /// and returns once the write is held at that point.
    pub(crate) async fn start(
        mut write: Command,
        reached: impl AsyncFnOnce(u32) -> Result<Hold>,
    ) -> Result<Self> {
        let process = Subprocess::spawn(captured(&mut write).process_group(0))?;
        let group = pid(process.id()?)?;
        let mut leftovers = Leftovers {
            group: Some(group),
            hold: None,
        };
        leftovers.hold = Some(reached(process.id()?).await?);
        kill_process_group(group, Signal::STOP)?;
        Ok(Self { process, leftovers })
    }

    /// Lets go of the write, and sends its processes CONT or KILL.
    pub(crate) async fn end(mut self, signal: Signal) -> Result<ProcessOutput> {
        let mut _proxy = None;
        match self.leftovers.hold.take().context("nothing holds it")? {
            // Do not kill strace separately: it dies with the process group below. strace may have
            // swallowed the SIGSTOP, so killing it first could let the write run to its end.
            Hold::Process(_, release) if release == Signal::KILL && signal == Signal::KILL => {}
            Hold::Process(id, release) => kill_process(pid(id)?, release)?,
            Hold::Request(exchange, proxy) => {
                _proxy = Some(proxy);
                exchange.pass().await?;
            }
        }
        kill_process_group(self.leftovers.group.take().context("no group")?, signal)?;
        self.process.output().await
    }
}

impl Drop for Leftovers {
    fn drop(&mut self) {
        if let Some(Hold::Process(id, _)) = self.hold {
            drop(pid(id).map(|it| kill_process(it, Signal::KILL)));
        }
        if let Some(group) = self.group {
            kill_process_group(group, Signal::KILL).ok();
        }
    }
}
