//! The command and all its descendants, as the watchdog controls them.
//!
//! Invariant: [`TreeEvent::AllExited`] comes only when no known descendant is left. The scope is
//! released then, so a survivor would work beside the next holder.
//!
//! On Linux the watchdog is the subreaper of the command's orphans. So all descendants stay in its
//! tree, and it learns from the kernel when the last one is gone. On macOS, it tracks them
//! (`lineage.rs`).

use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use epoch_client::Grant;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, getpid, kill_process, setsid, wait};
use tokio::signal::unix::{self, SignalKind};
use tokio::task::yield_now;
use tokio::time::sleep;

use crate::exit::RUN_FAILED;
use crate::supervisor::backstop::{Backstop, POLL_INTERVAL};
use crate::supervisor::caller::{Caller, Reach};
use crate::supervisor::descendants::{Descendants, Group, KILL_INTERVAL, group_of};
use crate::supervisor::folder::RunFolder;
use crate::supervisor::link::Report;
use crate::supervisor::signals::{CaughtSignals, EXIT_REQUESTS, JOB_STOPS};
use crate::supervisor::{environment, platform, terminal};

/// The command and all its descendants. It reaps every child, so there can be only one tree.
#[derive(Debug)]
pub(crate) struct ProcessTree<'a> {
    grant: &'a Grant,
    command: Pid,
    callers_group: Group,
    descendants: Descendants,
    child_signals: unix::Signal,
    backstop: Backstop,
    /// The command's exit code, once it has exited.
    code: Option<u8>,
    has_reported_exit: bool,
    is_paused: bool,
    is_killed: bool,
    is_gone: bool,
}

/// Why a command was not started.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartError {
    /// The watchdog could not be set up.
    #[error("cannot supervise a command: {0}")]
    Watchdog(#[source] io::Error),
    /// The system could not start the program.
    #[error("cannot run {}: {error}", program.display())]
    NotStarted {
        /// The first word of the command line.
        program: OsString,
        error: io::Error,
    },
    /// The lease ended before the command could be started.
    #[error("the scope was lost before the command was started")]
    Expired,
    /// The caller has sent the signal with this number.
    #[error("stopped by signal {0} before the command was started")]
    Interrupted(i32),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TreeEvent {
    /// The command has exited, but descendants still run.
    CommandExited,
    /// The lease has ended, and the tree is killed.
    Expired,
    /// All processes have exited. The value is the command's exit code, or 128 plus its fatal
    /// signal.
    AllExited(u8),
}

impl<'a> ProcessTree<'a> {
    /// Starts the command for a grant, and then leaves the caller's session.
    pub(crate) async fn start(
        line: &[OsString],
        grant: &'a Grant,
        folder: &RunFolder,
        caller: &mut Caller,
    ) -> Result<Self, StartError> {
        let lease_file = &folder.files.lease;
        let is_subreaper = platform::adopt_orphans().map_err(StartError::Watchdog)?;
        let child_signals = unix::signal(SignalKind::child()).map_err(StartError::Watchdog)?;
        // Where descendants are hard to find, a group of their own helps. But it has no terminal.
        let finds_all = is_subreaper && platform::lists_processes();
        let has_own_group = !finds_all && terminal::open().is_none();
        let prepare = |launcher: &[&str]| {
            let mut words = (launcher.iter().map(OsString::from)).chain(line.iter().cloned());
            let mut command = Command::new(words.next().unwrap_or_default());
            let set = environment::set(command.args(words), grant, &folder.files);
            if has_own_group {
                command.process_group(0);
            }
            set.map(|()| command)
        };
        let mut direct = prepare(&[]).map_err(StartError::Watchdog)?;
        // The command may stop the whole group before this process has left it. Dropping the value
        // leaves the handlers installed.
        let caught = CaughtSignals::catch(&JOB_STOPS).map_err(io::Error::other);
        drop(caught.map_err(StartError::Watchdog)?);

        // Do this last: a signal to the group between here and the start reaches nobody.
        if let Some(signal) = caller.past_interruption().await {
            return Err(StartError::Interrupted(signal));
        }
        if grant.is_lost() || grant.session().left().is_zero() {
            return Err(StartError::Expired);
        }
        let started = match direct.spawn() {
            // A script without `#!` is for the shell. `execvp` knows that, but `posix_spawnp` does not.
            Err(error) if Errno::from_io_error(&error) == Some(Errno::NOEXEC) => {
                let through_shell = prepare(&["/bin/sh", "-c", r#"exec "$0" "$@""#]);
                through_shell.and_then(|mut command| command.spawn())
            }
            started => started,
        };
        let callers_group = nix::unistd::getpgrp();
        // A new group would not do. With a parent in another group of its session, the caller's group
        // would never count as orphaned, and Ctrl-Z would stop it where no shell can continue it.
        // This fails only for a group's leader.
        _ = setsid();
        let command = Pid::from_child(&started.map_err(|error| StartError::NotStarted {
            program: direct.get_program().into(),
            error,
        })?);
        caller.command_started(&Report::Started {
            command: command.as_raw_pid(),
            lease_file: lease_file.into(),
        });
        let descendants = || match is_subreaper {
            true => Descendants::new(getpid(), command, Vec::new(), lease_file),
            false => Descendants::tracked(getpid(), command, lease_file),
        };
        let backstop = Backstop::start(grant, descendants());
        let backstop = backstop.inspect_err(|_| descendants().signal(Signal::KILL));
        Ok(Self {
            grant,
            command,
            callers_group,
            descendants: descendants(),
            child_signals,
            backstop: backstop.map_err(StartError::Watchdog)?,
            code: None,
            has_reported_exit: false,
            is_paused: false,
            is_killed: false,
            is_gone: false,
        })
    }

    /// Waits for the next event. Cancel-safe.
    pub(super) async fn next_event(&mut self) -> TreeEvent {
        loop {
            let has_children = self.reap();
            if !self.is_killed && self.backstop.has_fired() {
                self.kill();
                return TreeEvent::Expired;
            }
            if let Some(code) = self.code {
                self.is_gone = !has_children && self.descendants.none_has_left_the_tree();
                if self.is_gone {
                    return TreeEvent::AllExited(code);
                }
                if !std::mem::replace(&mut self.has_reported_exit, true) {
                    return TreeEvent::CommandExited;
                }
            }
            self.descendants.poll();
            self.backstop.renew(self.grant);
            let mut interval = POLL_INTERVAL;
            if self.is_killed {
                self.kill();
                interval = KILL_INTERVAL;
            } else if self.is_paused && self.descendants.has_spared_call_ended() {
                self.pause();
            }
            tokio::select! {
                // Let the other events in, even if children exit all the time.
                _signal = self.child_signals.recv() => yield_now().await,
                () = sleep(interval) => {}
            }
        }
    }

    /// Reaps the children that have exited, and returns whether any is left.
    fn reap(&mut self) -> bool {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((id, status))) if id == self.command => {
                    self.code.get_or_insert(exit_code(status));
                }
                Ok(Some(_)) | Err(Errno::INTR) => {}
                Ok(None) => return true,
                Err(_no_child) => return false,
            }
        }
    }

    /// Gives the command a signal of its caller, unless the command has received it already. Once the
    /// command has exited, the processes that it has left behind take its place.
    pub(super) fn pass_on(&mut self, signal: Signal, reach: Reach) {
        let receivers = match (reach, self.code) {
            (Reach::Run, None) => vec![self.command],
            (Reach::Run, Some(_)) => self.descendants.orphans(),
            (Reach::Group, _) => return self.descendants.signal_group(signal),
            (Reach::All, _) => return,
        };
        for process in receivers {
            _ = kill_process(process, signal);
            if EXIT_REQUESTS.contains(&signal) && !self.is_paused && platform::is_stopped(process) {
                _ = kill_process(process, Signal::CONT);
            }
        }
    }

    /// Sends TERM, and wakes the stopped processes so that they handle it. In a paused tree, they
    /// handle it when the tree is resumed.
    pub(super) fn end(&mut self) {
        self.descendants.ask_to_end(Vec::new());
        self.wake();
    }

    /// Like [`end`](Self::end), but leaves out the processes that the caller's signal has asked to end.
    pub(super) fn end_others(&mut self, signal: Signal, reach: Reach) {
        let reached = match reach {
            Reach::Run => Vec::new(),
            Reach::Group => vec![self.callers_group, self.descendants.own_group()],
            Reach::All => (self.descendants.all().into_iter())
                .filter_map(group_of)
                .collect(),
        };
        // A shell starts its background jobs with INT and QUIT ignored.
        self.descendants.ask_those_who_ignore(signal, &reached);
        self.descendants.ask_to_end(reached);
        self.wake();
    }

    fn wake(&mut self) {
        if !self.is_paused {
            self.descendants.signal(Signal::CONT);
        }
    }

    /// Kills all descendants except those with [open calls](crate::supervisor::open_calls).
    /// [`Self::next_event`] repeats that until none is left.
    pub(super) fn kill(&mut self) {
        self.is_killed = true;
        self.descendants.signal(Signal::KILL);
    }

    /// Stops all descendants until the tree is resumed.
    pub(super) fn pause(&mut self) {
        self.is_paused = true;
        self.descendants.signal(Signal::STOP);
    }

    pub(super) fn is_paused(&self) -> bool {
        self.is_paused
    }

    pub(super) fn resume(&mut self) {
        self.is_paused = false;
        self.wake();
    }
}

impl Drop for ProcessTree<'_> {
    fn drop(&mut self) {
        if !self.is_gone {
            // An unsupervised tree must not keep running.
            self.kill();
        }
    }
}

fn exit_code(status: WaitStatus) -> u8 {
    let code = status
        .exit_status()
        .or_else(|| status.terminating_signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok())
        .unwrap_or(RUN_FAILED)
}
