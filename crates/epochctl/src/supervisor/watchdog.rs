//! The process between `run` and its command. It acts when `run` cannot: it ends the command if
//! `run` dies or the lease ends, and stops it while `run` is stopped.
//!
//! Invariant: the descendants get KILL at the latest deadline that `run` has sent, without any help
//! from `run`. Otherwise a dead or stopped `run` would leave them working beside the next holder. Only
//! a gateway's wrapper with an open call is spared (`open_calls.rs`).
//!
//! On Linux the watchdog is the subreaper of the command's orphans. So all descendants stay in its
//! tree, and it learns from the kernel when the last one is gone. On macOS, the watchdog and `run`
//! each track the descendants (`lineage.rs`), and each may know some that the other has missed. So
//! `run` first waits for the ones that it knows and then closes the link, and the watchdog ends the
//! rest.
//!
//! The watchdog never writes to standard error, which may block.

use std::io::{self, BufRead as _, BufReader, ErrorKind, Lines};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;
use std::{env, thread};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, getpid, getppid, kill_process, wait};

use crate::supervisor::descendants::Descendants;
use crate::supervisor::lease_deadline::{LEASE_VARIABLE, LeaseDeadline};
use crate::supervisor::link::{self, Assignment, Report};
use crate::supervisor::platform::{self, is_stopped};
use crate::supervisor::signals::{CatchError, CaughtSignals};

/// The watchdog's `argv[0]` and process name. The name does not contain "epochctl", so that killing
/// processes by that name does not kill the watchdog.
const NAME: &str = "epoch-watchdog";

/// The exit code for a failure of the supervisor itself, as in `env` and `timeout`.
pub(crate) const FAILED: u8 = 125;

/// How often `run` sends the deadline. It is also how often the watchdog reads the clock and checks
/// whether `run` is stopped. One long timer would not do, because timers stop while the machine is
/// suspended, but the lease keeps running.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How often KILL is repeated. Repeating it catches a descendant that was forked while the others
/// were being killed.
pub(crate) const KILL_INTERVAL: Duration = Duration::from_millis(10);

/// The command line that starts a watchdog. `socket` is its end of the [`link`].
pub(crate) fn command(socket: UnixStream) -> Command {
    let by_name = || env::args_os().next().unwrap_or_default().into();
    let program = platform::own_program().unwrap_or_else(by_name);
    let mut command = Command::new(program);
    // Give the watchdog its own process group, so that it survives a KILL to the group of `run`.
    command.arg0(NAME).process_group(0);
    command.stdin(OwnedFd::from(socket));
    command
}

/// If this process was started as a watchdog, does that job and returns its exit code.
pub(crate) fn main() -> Option<ExitCode> {
    (env::args_os().next()? == NAME).then(|| match watch() {
        Ok(()) => ExitCode::SUCCESS,
        // `run` sees that the last report is missing, and kills what is left.
        Err(_error) => ExitCode::from(FAILED),
    })
}

enum Event {
    Deadline(LeaseDeadline),
    RunDied,
    Report(Report),
}

fn watch() -> io::Result<()> {
    platform::set_process_name(NAME);
    let run = getppid();
    forward_signals(run)?;
    let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let input = link::receive_file(&socket)?;
    let mut lines = BufReader::new(socket.try_clone()?).lines();
    let assignment = lines.next().ok_or(ErrorKind::UnexpectedEof)??;
    let assignment: Assignment = serde_json::from_str(&assignment)?;
    let deadline = LeaseDeadline(assignment.deadline_ms);
    if deadline.left().is_zero() {
        link::send(&socket, &Report::Expired);
        return Ok(());
    }

    let is_subreaper = platform::adopt_orphans()?;
    let started = Command::new(assignment.program)
        .args(assignment.arguments)
        .stdin(input)
        .process_group(0)
        .spawn();
    let command = match started {
        Ok(child) => Pid::from_child(&child),
        Err(error) => {
            let is_missing = error.kind() == ErrorKind::NotFound;
            let why = error.to_string();
            link::send(&socket, &Report::NotStarted { is_missing, why });
            return Ok(());
        }
    };
    link::send(&socket, &Report::Started(command.as_raw_pid()));

    // Keep one sender here: with no sender left, waiting for an event would return at once.
    let (sender, events) = mpsc::channel();
    let reaped = sender.clone();
    let received = sender.clone();
    thread::Builder::new().spawn(move || reap(command, &reaped))?;
    thread::Builder::new().spawn(move || receive_deadlines(lines, &received))?;
    let lease_file = PathBuf::from(env::var_os(LEASE_VARIABLE).unwrap_or_default());
    let watchdog = Watchdog {
        descendants: match is_subreaper {
            true => Descendants::new(getpid(), command, Vec::new(), &lease_file),
            false => Descendants::tracked(getpid(), command, &lease_file),
        },
        socket,
        run,
        deadline,
        grace: assignment.grace,
    };
    watchdog.until_all_exited(&events);
    Ok(())
}

struct Watchdog {
    descendants: Descendants,
    socket: UnixStream,
    /// The id of `run`, or `None` if it has died or has closed the link.
    run: Option<Pid>,
    /// When all descendants are killed.
    deadline: LeaseDeadline,
    grace: Duration,
}

impl Watchdog {
    /// Whether the watchdog may exit, now that it has no child.
    fn is_done(&mut self) -> bool {
        !self.descendants.are_tracked() || self.run.is_none() && self.descendants.are_gone()
    }

    fn until_all_exited(mut self, events: &Receiver<Event>) {
        let mut has_paused = false;
        let mut has_expired = false;
        let mut has_children = true;
        loop {
            let timeout = match has_expired {
                true => KILL_INTERVAL,
                false => self.deadline.left().min(POLL_INTERVAL),
            };
            let first = events.recv_timeout(timeout).ok();
            for event in first.into_iter().chain(events.try_iter()) {
                match event {
                    Event::Deadline(deadline) => {
                        // Never make the deadline earlier. After a loss, `run` sends the deadline
                        // 0, but the command must still get its grace period, which `run` itself
                        // enforces.
                        self.deadline = self.deadline.max(deadline);
                        has_paused = false;
                    }
                    Event::RunDied => {
                        self.run = None;
                        // Do not send CONT: a paused command may have lost its scope long ago.
                        self.descendants.ask_to_end(Signal::TERM);
                        self.deadline = self.deadline.min(LeaseDeadline::after(self.grace));
                    }
                    Event::Report(report) => {
                        link::send(&self.socket, &report);
                        has_children &= !matches!(report, Report::AllExited(_));
                    }
                }
            }
            if !has_children && self.is_done() {
                if self.descendants.are_tracked() {
                    // Send a last KILL, in case a member of the group forks and exits faster than a
                    // scan.
                    self.descendants.signal(Signal::KILL);
                }
                return;
            }
            self.descendants.poll();
            if !has_expired && self.deadline.left().is_zero() {
                has_expired = true;
                link::send(&self.socket, &Report::Expired);
            }
            if has_expired {
                self.descendants.signal(Signal::KILL);
            } else if (!has_paused || self.descendants.has_spared_call_ended())
                && self.run.is_some_and(is_stopped)
            {
                // A stopped `run` would not notice a revoke, so stop the descendants too. Send the
                // report only afterwards, so that `run` cannot resume them before they have been
                // stopped.
                has_paused = true;
                self.descendants.signal(Signal::STOP);
                link::send(&self.socket, &Report::Paused);
            }
        }
    }
}

/// Reaps the command and all orphans, until this process has no child.
fn reap(command: Pid, events: &Sender<Event>) {
    let report = |report| drop(events.send(Event::Report(report)));
    let mut code = None;
    let mut used_terminal = false;
    let mut options = WaitOptions::UNTRACED;
    loop {
        match wait(options) {
            Ok(Some((id, status))) if id == command && code.is_none() => {
                if !status.stopped() {
                    code = Some(exit_code(status));
                    // The command has exited. Make the next wait non-blocking, to find out whether
                    // other children are still running.
                    options = WaitOptions::NOHANG;
                } else if !used_terminal && is_terminal_stop(status) {
                    used_terminal = true;
                    report(Report::StoppedByTerminal);
                }
            }
            Ok(Some(_)) | Err(Errno::INTR) => {}
            Ok(None) => {
                report(Report::CommandExited);
                options = WaitOptions::empty();
            }
            Err(_no_child) => return report(Report::AllExited(code.unwrap_or(FAILED))),
        }
    }
}

/// Whether a background process was stopped for using the terminal.
fn is_terminal_stop(status: WaitStatus) -> bool {
    let signal = status.stopping_signal().and_then(Signal::from_named_raw);
    matches!(signal, Some(Signal::TTIN | Signal::TTOU))
}

fn exit_code(status: WaitStatus) -> u8 {
    let code = status
        .exit_status()
        .or_else(|| status.terminating_signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok())
        .unwrap_or(FAILED)
}

/// Receives deadlines until the socket closes, which happens whenever `run` dies.
fn receive_deadlines(lines: Lines<BufReader<UnixStream>>, events: &Sender<Event>) {
    for deadline_ms in lines.map_while(|line| line.ok()?.parse().ok()) {
        drop(events.send(Event::Deadline(LeaseDeadline(deadline_ms))));
    }
    drop(events.send(Event::RunDied));
}

/// From now on, forwards this process's signals to `run`, because a command that signals its parent
/// means to signal `run`.
///
/// The signals are caught and not blocked, because the command would inherit a signal mask.
fn forward_signals(run: Option<Pid>) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()?;
    let catching = async {
        let terminating = CaughtSignals::terminating()?;
        let others = CaughtSignals::user_defined_and_stop()?;
        Ok::<_, CatchError>((terminating, others))
    };
    let caught = runtime.block_on(catching);
    let (mut terminating, mut others) = caught.map_err(io::Error::other)?;
    let forwarding = async move {
        loop {
            let signal = tokio::select! {
                signal = terminating.next() => signal,
                signal = others.next() => signal,
            };
            match run.filter(|run| getppid() == Some(*run)) {
                Some(run) => _ = kill_process(run, signal),
                // Ending the loop leaves the signal handlers installed.
                None => return,
            }
        }
    };
    let thread = thread::Builder::new().spawn(move || runtime.block_on(forwarding));
    thread.map(drop)
}
