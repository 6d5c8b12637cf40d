//! Controls an agent. An agent is a client process that reports each step as a line of JSON on
//! stdout, and reads commands from stdin.

use std::process::{ExitStatus, Stdio};

use anyhow::{Context as _, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use crate::{eventually, procfs, wait};

/// The exit code of an agent that has lost its scope.
pub const EXIT_SUPERSEDED: u8 = 4;

/// The line for a step: the JSON object `fields`, with `name` under the key `step`.
pub fn line(name: &str, fields: &Value) -> String {
    let mut line = fields.clone();
    line["step"] = name.into();
    line.to_string()
}

/// Reports a step, in the agent's process.
pub fn report_step(name: &str, fields: &Value) {
    println!("{}", line(name, fields));
}

/// Sends a signal to a child process.
pub fn signal(process: &Child, signal: Signal) -> Result<()> {
    let id = i32::try_from(process.id().context("the process has exited")?)?;
    Ok(kill_process(Pid::from_raw(id).context("pid 0")?, signal)?)
}

/// A running agent. Dropping it kills the process.
#[derive(Debug)]
pub struct Agent {
    holder: String,
    process: Child,
    stdin: ChildStdin,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Agent {
    /// Starts an agent that acts for `holder`.
    pub fn run(holder: &str, mut command: Command) -> Result<Self> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.kill_on_drop(true).spawn()?;
        Ok(Self {
            holder: holder.to_owned(),
            stdin: process.stdin.take().context("no stdin")?,
            lines: BufReader::new(process.stdout.take().context("no stdout")?).lines(),
            process,
        })
    }

    /// The holder that the agent acts for.
    pub fn holder(&self) -> &str {
        &self.holder
    }

    /// Waits for the agent's next step, which must be `name`.
    pub async fn step(&mut self, name: &str) -> Result<Value> {
        let what = format!("{} reports {name:?}", self.holder);
        let line = wait::bounded(&what, self.lines.next_line()).await??;
        let line = line.with_context(|| format!("the agent exited before {what}"))?;
        let step: Value = serde_json::from_str(&line).with_context(|| line.clone())?;
        ensure!(step["step"] == name, "expected that {what}: {line}");
        Ok(step)
    }

    /// Sends the agent a command.
    pub async fn tell(&mut self, command: &str) -> Result<()> {
        let line = format!("{command}\n");
        Ok(self.stdin.write_all(line.as_bytes()).await?)
    }

    /// Sends SIGSTOP, and waits until the agent is stopped.
    pub async fn pause(&self) -> Result<()> {
        signal(&self.process, Signal::STOP)?;
        eventually!(procfs::is_stopped(self.process.id().context("no pid")?)?);
        Ok(())
    }

    /// Sends SIGCONT.
    pub fn resume(&self) -> Result<()> {
        signal(&self.process, Signal::CONT)
    }

    /// Kills the agent with SIGKILL.
    pub async fn kill(mut self) -> Result<()> {
        Ok(self.process.kill().await?)
    }

    /// Waits until the agent has exited by itself.
    pub async fn exited(&mut self) -> Result<ExitStatus> {
        Ok(wait::bounded("an agent has exited", self.process.wait()).await??)
    }
}
