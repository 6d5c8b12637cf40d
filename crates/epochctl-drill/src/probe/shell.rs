//! Runs a user's shell command, and ends it with everything that it has started.

use std::fs::File;
use std::io::{Read as _, Seek as _};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result};
use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

/// The most output of one command that is read.
const OUTPUT_BYTES_MAX: u64 = 16 << 20;
/// The most characters of a command's output that a finding shows.
pub(super) const SHOWN_CHARS_MAX: usize = 400;
/// How long a resource may take to stop after SIGTERM.
const STOP_WITHIN: Duration = Duration::from_secs(10);

/// A command in a process group of its own. Dropping it kills the group.
pub(super) struct Shell {
    child: Child,
    group: Option<Pid>,
}

/// Builds the command for `script`.
pub(super) fn command(script: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", script]).stdin(Stdio::null());
    command
}

/// Reads a file from its start, as text.
pub(super) fn text_of(mut file: &File) -> Result<String> {
    file.rewind()?;
    let mut bytes = Vec::new();
    file.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

impl Shell {
    /// Starts `command`. Its output goes to files, because a pipe stays open as long as any
    /// background process has it.
    pub(super) fn spawn(command: &mut Command, stdout: &File, stderr: &File) -> Result<Self> {
        command.stdout(stdout.try_clone()?);
        command.stderr(stderr.try_clone()?);
        let child = command.process_group(0).spawn().context("cannot run sh")?;
        let group = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        Ok(Self { child, group })
    }

    /// Waits for the shell, and leaves its background processes alone, such as a shared SSH
    /// connection.
    pub(super) async fn wait(mut self) -> Result<ExitStatus> {
        let status = self.child.wait().await?;
        self.group = None;
        Ok(status)
    }

    /// Returns the shell's exit status if it has failed.
    pub(super) fn failure(&mut self) -> Result<Option<ExitStatus>> {
        let status = self.child.try_wait()?;
        if status.is_some() && !self.has_members() {
            // Another process may get the group's number now.
            self.group = None;
        }
        Ok(status.filter(|status| !status.success()))
    }

    /// Whether the shell, or a process that it has started, still runs.
    pub(super) fn is_running(&mut self) -> bool {
        self.failure().is_ok() && self.has_members()
    }

    fn has_members(&self) -> bool {
        self.group
            .is_some_and(|group| test_kill_process_group(group).is_ok())
    }

    /// Sends `signal` to the group, and waits until it is empty, so that its ports are free.
    pub(super) async fn stop(mut self, signal: Signal) {
        self.signal(signal);
        // A paused process handles no SIGTERM.
        self.signal(Signal::CONT);
        let stopped = async {
            while self.is_running() {
                sleep(Duration::from_millis(20)).await;
            }
        };
        // After the time-out, the drop sends SIGKILL.
        let _stopped: Result<(), _> = timeout(STOP_WITHIN, stopped).await;
    }

    pub(super) fn signal(&self, signal: Signal) {
        if let Some(group) = self.group {
            // This fails only if the group has already ended.
            let _ended: Result<(), _> = kill_process_group(group, signal);
        }
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
    }
}

/// Shortens output to one line. It keeps the beginning, where most programs name an error, and the
/// end, where a traceback does.
pub(super) fn excerpt(output: &str) -> String {
    let words: Vec<_> = output.split_whitespace().collect();
    let text: Vec<char> = words.join(" ").chars().collect();
    let half = SHOWN_CHARS_MAX / 2;
    match text.len() {
        0 => "nothing".to_owned(),
        1..=SHOWN_CHARS_MAX => format!("`{}`", String::from_iter(&text)),
        len => {
            let [head, tail] = [&text[..half], &text[len - half..]].map(String::from_iter);
            format!("`{head} … {tail}`")
        }
    }
}
