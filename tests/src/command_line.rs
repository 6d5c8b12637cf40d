//! Runs `epochctl`, `epochd` and other programs.

use std::ffi::OsStr;
use std::process::{Output, Stdio};

use anyhow::{Context as _, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

use crate::binaries::binary;
use crate::ports::Ports;
use crate::wait;

/// A command's arguments: a line that is split at whitespace, or an array that is taken as it is.
pub trait Arguments {
    /// One string for each argument.
    fn words(&self) -> Vec<&str>;
}

impl Arguments for &str {
    fn words(&self) -> Vec<&str> {
        self.split_whitespace().collect()
    }
}

impl Arguments for String {
    fn words(&self) -> Vec<&str> {
        self.split_whitespace().collect()
    }
}

impl<const N: usize> Arguments for [&str; N] {
    fn words(&self) -> Vec<&str> {
        self.to_vec()
    }
}

/// What a process printed, and how it ended.
#[derive(Debug, Clone)]
pub struct ProcessOutput {
    /// The exit code; `None` if a signal ended the process.
    pub code: Option<i32>,
    /// What the process wrote to stdout.
    pub stdout: String,
    /// What the process wrote to stderr.
    pub stderr: String,
}

impl From<Output> for ProcessOutput {
    fn from(output: Output) -> Self {
        Self {
            code: output.status.code(),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }
}

impl ProcessOutput {
    /// Checks the exit code, and that stderr contains each of `parts`.
    ///
    /// # Errors
    /// The code differs, or a part is missing.
    pub fn exits(&self, code: i32, parts: &[&str]) -> Result<()> {
        let has_all = parts.iter().all(|part| self.stderr.contains(part));
        ensure!(
            self.code == Some(code) && has_all,
            "expected {code} and {parts:?}: {self:?}"
        );
        Ok(())
    }

    /// stdout as JSON.
    ///
    /// # Errors
    /// stdout is not JSON.
    pub fn json(&self) -> Result<Value> {
        serde_json::from_str(&self.stdout).with_context(|| format!("stdout is not JSON: {self:?}"))
    }
}

/// A running process. Dropping it kills the process.
#[derive(Debug)]
pub struct Subprocess(Child);

impl Subprocess {
    /// Starts a command with the stdio that it was given.
    ///
    /// # Errors
    /// The command cannot be started.
    pub fn spawn(command: &mut Command) -> Result<Self> {
        let child = command.kill_on_drop(true).spawn();
        Ok(Self(
            child.with_context(|| format!("starting {command:?}"))?,
        ))
    }

    /// The process id.
    ///
    /// # Errors
    /// The process was reaped.
    pub fn id(&self) -> Result<u32> {
        self.0.id().context("the process has ended")
    }

    /// Sends a signal.
    ///
    /// # Errors
    /// The process has ended.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        let pid = Pid::from_raw(self.id()?.cast_signed()).context("process id 0")?;
        Ok(kill_process(pid, signal)?)
    }

    /// Takes stdout, which is then missing from the [`output`](Self::output).
    ///
    /// # Errors
    /// stdout is not piped, or was already taken.
    pub fn lines(&mut self) -> Result<Lines<BufReader<ChildStdout>>> {
        let stdout = self.0.stdout.take().context("no stdout")?;
        Ok(BufReader::new(stdout).lines())
    }

    /// Waits until the process has ended, along with every child that shares its stdout or stderr.
    ///
    /// # Errors
    /// The wait takes longer than [`wait::BOUND`].
    pub async fn output(self) -> Result<ProcessOutput> {
        let output = tokio::time::timeout(wait::BOUND, self.0.wait_with_output()).await;
        Ok(output.context("the process did not end")??.into())
    }
}

/// An `epochctl` command for these endpoints, with the default output format.
///
/// # Errors
/// The binary is missing.
pub fn epochctl<S: AsRef<OsStr>>(
    endpoints: &str,
    args: impl IntoIterator<Item = S>,
) -> Result<Command> {
    let mut command = Command::new(binary("epochctl")?);
    command
        .env_remove("EPOCHCTL_OUTPUT")
        .env("EPOCHCTL_ENDPOINTS", endpoints)
        .args(args);
    Ok(command)
}

/// An `epochd` command.
///
/// # Errors
/// The binary is missing.
pub fn epochd<S: AsRef<OsStr>>(args: impl IntoIterator<Item = S>) -> Result<Command> {
    let mut command = Command::new(binary("epochd")?);
    command.args(args);
    Ok(command)
}

/// Closes a command's stdin, and captures its stdout and stderr.
pub fn captured(command: &mut Command) -> &mut Command {
    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
}

/// Runs a command to its end, with stdin closed.
///
/// # Errors
/// The command cannot be started, or does not end within [`wait::BOUND`].
pub async fn run(command: &mut Command) -> Result<ProcessOutput> {
    let output = Subprocess::spawn(captured(command))?.output().await;
    output.with_context(|| format!("running {command:?}"))
}

/// Like [`run`], but without a time limit, for a command such as a drill or a bench, whose work can
/// outlast [`wait::BOUND`] on a busy machine. If the command hangs, `scripts/test` stops the test.
///
/// # Errors
/// The command cannot be started.
pub async fn run_long(command: &mut Command) -> Result<ProcessOutput> {
    let output = captured(command).kill_on_drop(true).output().await;
    Ok(output
        .with_context(|| format!("running {command:?}"))?
        .into())
}

/// Runs `epochctl` to its end.
///
/// # Errors
/// The errors of [`run`].
pub async fn run_epochctl(endpoints: &str, args: &[&str]) -> Result<ProcessOutput> {
    run(&mut epochctl(endpoints, args)?).await
}

/// Runs `epochctl` without a cluster: its endpoint is a reserved port on which nothing listens.
///
/// # Errors
/// The errors of [`run`].
pub async fn run_offline(args: impl Arguments) -> Result<ProcessOutput> {
    let unused = Ports::claim()?;
    run_epochctl(&format!("127.0.0.1:{}", unused.client()), &args.words()).await
}
