//! The command, in a process group of its own.

use std::ffi::OsString;
use std::io::{ErrorKind, IsTerminal as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use epoch_client::Grant;
use rustix::process::{
    Pid, Signal, WaitOptions, WaitStatus, getpid, kill_process_group, set_child_subreaper, wait,
};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::sleep;

use super::folder::RunFiles;
use super::members::GroupMembers;
use super::run_failed;
use crate::exit::{CliError, CliResult, RUN_CANNOT_EXECUTE, RUN_FAILED, RUN_NOT_FOUND};

/// How often to check whether the rest of the group has exited. SIGCHLD reports only this process's
/// own children.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The command and those of its descendants that stay in its process group.
///
/// This process is the subreaper of the command's orphans. Otherwise the group's end would depend on
/// process 1, which in containers often reaps nothing. It reaps every child, so there can be only one
/// group at a time, and no other children.
#[derive(Debug)]
pub(crate) struct ProcessGroup {
    id: Pid,
    members: GroupMembers,
    children: unix::Signal,
    code: Option<u8>,
    is_gone: bool,
    is_paused: bool,
    terminal: TerminalStop,
}

/// Whether the command, which runs in the background, was stopped for using the terminal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TerminalStop {
    NotYet,
    Pending,
    Reported,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GroupEvent {
    /// The command has exited, but other members of its group still run.
    CommandExited,
    /// The command used the terminal and was stopped. It never gets the terminal, so it would stay
    /// stopped. Reported once.
    StoppedByTerminal,
    /// The whole group has exited. Holds the command's exit code, or 128 plus its fatal signal.
    AllExited(u8),
}

impl ProcessGroup {
    /// Starts the command for a grant. It does not get the secret session id, with which it could
    /// end the session.
    pub(crate) fn start(command: &[OsString], grant: &Grant, files: &RunFiles) -> CliResult<Self> {
        let variables = [
            ("EPOCH", grant.epoch().to_string().into()),
            ("EPOCH_SCOPE", grant.scope().as_str().into()),
            ("EPOCH_CERT_FILE", files.certificate.clone().into()),
            ("EPOCH_LEASE_FILE", files.lease.clone().into()),
            ("EPOCH_PROGRESS_FILE", files.progress.clone().into()),
            ("EPOCH_SESSION", grant.session().hash().to_string().into()),
        ];
        Self::spawn(command, &variables)
    }

    fn spawn(command: &[OsString], variables: &[(&str, OsString)]) -> CliResult<Self> {
        let Some((program, arguments)) = command.split_first() else {
            return Err(CliError::usage("no command was given", "name one after --"));
        };
        let cannot_supervise = |error: std::io::Error| {
            let message = format!("cannot supervise a command: {error}");
            run_failed(CliError::local(message, "try again"))
        };
        set_child_subreaper(Some(getpid())).map_err(|error| cannot_supervise(error.into()))?;
        let children = unix::signal(SignalKind::child()).map_err(cannot_supervise)?;
        let mut command = Command::new(program);
        command.args(arguments).process_group(0);
        command.envs(variables.iter().cloned());
        // Both are secrets: another session's id, and the id that can take over this session.
        command.env_remove("EPOCHCTL_SESSION");
        command.env_remove("EPOCHCTL_OPEN_ID");
        if std::io::stdin().is_terminal() {
            // A background group that reads from a terminal is stopped, and would hold the scope
            // without doing anything.
            command.stdin(Stdio::null());
        }
        let child = command.spawn().map_err(|error| {
            let (code, next) = match error.kind() {
                ErrorKind::NotFound => (RUN_NOT_FOUND, "check its name and PATH"),
                _other => (RUN_CANNOT_EXECUTE, "check that it is executable"),
            };
            let program = program.display();
            CliError::local(format!("cannot run {program}: {error}"), next).with_code(code)
        })?;
        let id = Pid::from_child(&child);
        Ok(Self {
            id,
            members: GroupMembers::of(id),
            children,
            code: None,
            is_gone: false,
            is_paused: false,
            terminal: TerminalStop::NotYet,
        })
    }

    /// Waits for the next event. Cancel-safe.
    pub(crate) async fn next_event(&mut self) -> GroupEvent {
        let command_ran = self.code.is_none();
        loop {
            self.reap();
            match self.code {
                None if self.terminal == TerminalStop::Pending => {
                    self.terminal = TerminalStop::Reported;
                    return GroupEvent::StoppedByTerminal;
                }
                None => {
                    self.children.recv().await;
                }
                Some(code) if self.members.are_gone() => {
                    self.is_gone = true;
                    return GroupEvent::AllExited(code);
                }
                Some(_) if command_ran => return GroupEvent::CommandExited,
                Some(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }

    fn reap(&mut self) {
        while let Ok(Some((id, status))) = wait(WaitOptions::NOHANG | WaitOptions::UNTRACED) {
            if id != self.id {
                continue;
            }
            match status.stopping_signal() {
                None => self.code = Some(code(status)),
                Some(signal)
                    if is_terminal_stop(signal) && self.terminal != TerminalStop::Reported =>
                {
                    self.terminal = TerminalStop::Pending;
                }
                // Another process stopped it, and may continue it.
                Some(_signal) => {}
            }
        }
    }

    /// Sends a signal to the whole group.
    pub(crate) fn signal(&self, signal: Signal) {
        // This fails if the group is empty, which is fine.
        let _nobody_left = kill_process_group(self.id, signal);
    }

    /// Sends a terminating signal, and wakes stopped members so that they handle it. In a paused
    /// group KILL works at once, and any other signal when the group is resumed.
    pub(crate) fn end(&self, signal: Signal) {
        self.signal(signal);
        if !self.is_paused {
            self.signal(Signal::CONT);
        }
    }

    /// Stops the whole group until it is resumed.
    pub(crate) fn pause(&mut self) {
        self.is_paused = true;
        self.signal(Signal::STOP);
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.is_paused
    }

    pub(crate) fn resume(&mut self) {
        self.is_paused = false;
        self.signal(Signal::CONT);
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if !self.is_gone {
            // An unsupervised group must not keep running.
            self.end(Signal::KILL);
        }
    }
}

/// Whether this is a signal that stops a background process for using the terminal.
fn is_terminal_stop(signal: i32) -> bool {
    signal == Signal::TTIN.as_raw() || signal == Signal::TTOU.as_raw()
}

fn code(status: WaitStatus) -> u8 {
    let code = status
        .exit_status()
        .or_else(|| status.terminating_signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok())
        .unwrap_or(RUN_FAILED)
}

#[cfg(test)]
mod tests;
