//! The command and all its descendants, under their [watchdog].
//!
//! Invariant: [`TreeEvent::AllExited`] comes only after the watchdog is reaped and no known descendant
//! is left. `run` releases the scope then, so a survivor would work beside the next holder.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, IsTerminal as _};
use std::os::fd::AsFd as _;
use std::time::Duration;

use epoch_client::Grant;
use rustix::net::{Shutdown, shutdown};
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, wait};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::UnixStream;
use tokio::signal::unix::{self, SignalKind};
use tokio::time::sleep;

use crate::supervisor::descendants::Descendants;
use crate::supervisor::folder::{RunFiles, RunFolder};
use crate::supervisor::lease_deadline::{LEASE_VARIABLE, LeaseDeadline};
use crate::supervisor::link::{self, Assignment, Report};
use crate::supervisor::platform;
use crate::supervisor::watchdog::{self, KILL_INTERVAL, POLL_INTERVAL};

/// The command and all its descendants.
///
/// If the watchdog dies, this process inherits them, and kills them. It reaps every child, so there
/// can be only one tree at a time.
#[derive(Debug)]
pub(crate) struct ProcessTree<'a> {
    grant: &'a Grant,
    descendants: Descendants,
    /// The descendants that this process adopts if the watchdog dies. `None` on a system without
    /// subreapers.
    orphans: Option<Descendants>,
    /// The watchdog's id, or `None` once it is reaped.
    watchdog: Option<Pid>,
    /// The link to the watchdog, or `None` once the watchdog has closed it.
    link: Option<Link>,
    child_signals: unix::Signal,
    /// The command's exit code, once all descendants have exited.
    code: Option<u8>,
    /// Holds the command's exit code during the time when the command has exited but tracked
    /// descendants still run.
    early_code: Option<u8>,
    is_paused: bool,
    is_killed: bool,
}

/// Why a command was not started.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartError {
    /// The command line is empty.
    #[error("no command was given")]
    NoCommand,
    /// The watchdog could not be set up.
    #[error("cannot supervise a command: {0}")]
    Watchdog(#[source] io::Error),
    /// The watchdog could not start the program.
    #[error("cannot run {}: {why}", program.display())]
    NotStarted {
        /// The first word of the command line.
        program: OsString,
        /// Whether there is no such program.
        is_missing: bool,
        /// The system's error, as the watchdog has reported it.
        why: String,
    },
    /// The lease ended before the command could be started.
    #[error("the scope was lost before the command was started")]
    Expired,
}

type Link = Lines<BufReader<UnixStream>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TreeEvent {
    /// The command has exited, but descendants still run.
    CommandExited,
    /// The command used the terminal and was stopped. It never gets the terminal, so it would stay
    /// stopped. Reported once.
    StoppedByTerminal,
    /// This process was stopped for a while, and the tree is paused.
    Paused,
    /// The lease has ended, and the watchdog kills the tree.
    Expired,
    /// All processes have exited. The value is the command's exit code, or 128 plus its fatal
    /// signal. It is `None` if they were killed because the watchdog had died.
    AllExited(Option<u8>),
}

impl<'a> ProcessTree<'a> {
    /// Starts the command for a grant. `grace` is its time between TERM and KILL if this process
    /// dies.
    pub(crate) async fn start(
        command: &[OsString],
        grant: &'a Grant,
        folder: &RunFolder,
        grace: Duration,
    ) -> Result<Self, StartError> {
        let files = &folder.files;
        let Some((program, arguments)) = command.split_first() else {
            return Err(StartError::NoCommand);
        };
        let assignment = Assignment {
            program: program.clone(),
            arguments: arguments.to_vec(),
            deadline_ms: LeaseDeadline::of(grant).0,
            grace,
        };

        let is_subreaper = platform::adopt_orphans().map_err(StartError::Watchdog)?;
        // A shell that ends with `exec epochctl run` leaves its children to this process.
        let strangers = is_subreaper.then(|| platform::children(getpid()));
        let mut child_signals = unix::signal(SignalKind::child()).map_err(StartError::Watchdog)?;
        let started = start_watchdog(&assignment, grant, files).await;
        let (watchdog, mut link) = started.map_err(StartError::Watchdog)?;
        let first = loop {
            tokio::select! {
                report = next_report(&mut link) => break report,
                // Continue the watchdog in case it was stopped, as `reap` does.
                _signal = child_signals.recv() => {
                    _ = kill_process(watchdog, Signal::CONT);
                }
            }
        };
        let group = match first {
            Some(Report::Started(id)) => Pid::from_raw(id),
            Some(Report::NotStarted { is_missing, why }) => {
                let program = program.clone();
                return Err(StartError::NotStarted {
                    program,
                    is_missing,
                    why,
                });
            }
            Some(Report::Expired) => return Err(StartError::Expired),
            Some(_) | None => None,
        };
        // Without a report, the watchdog has died, perhaps after it started the command.
        let group = group.unwrap_or(watchdog);
        Ok(Self {
            grant,
            descendants: match is_subreaper {
                true => Descendants::new(watchdog, group, Vec::new(), &files.lease),
                false => Descendants::tracked(watchdog, group, &files.lease),
            },
            orphans: strangers
                .map(|strangers| Descendants::new(getpid(), group, strangers, &files.lease)),
            watchdog: Some(watchdog),
            link: Some(link),
            child_signals,
            code: None,
            early_code: None,
            is_paused: false,
            is_killed: false,
        })
    }

    /// Waits for the next event, and keeps the watchdog's deadline current meanwhile. Cancel-safe.
    pub(crate) async fn next_event(&mut self) -> TreeEvent {
        loop {
            self.reap();
            self.finish_if_gone();
            if self.watchdog.is_none() && self.link.is_none() {
                if self.code.is_some() {
                    return TreeEvent::AllExited(self.code);
                }
                if let Some(orphans) = self.orphans.take() {
                    self.descendants = orphans;
                }
                self.is_killed = true;
                if self.descendants.are_gone() {
                    return TreeEvent::AllExited(None);
                }
            }
            self.descendants.poll();
            let mut interval = POLL_INTERVAL;
            if self.is_killed && self.code.is_none() {
                self.descendants.signal(Signal::KILL);
                interval = KILL_INTERVAL;
            }
            let report = async {
                let Some(link) = &mut self.link else {
                    return std::future::pending().await;
                };
                link::send(link.get_ref().get_ref(), &LeaseDeadline::of(self.grant).0);
                next_report(link).await
            };
            let report = tokio::select! {
                biased;
                report = report => report,
                _signal = self.child_signals.recv() => continue,
                () = sleep(interval) => continue,
            };
            match report {
                None => self.link = None,
                // Ignore reports once all processes have exited. After the link is closed, the
                // watchdog runs its own grace period, and would report the end of that period as an
                // expired lease.
                Some(_) if self.code.is_some() => {}
                Some(Report::AllExited(code)) if self.descendants.are_tracked() => {
                    self.early_code = Some(code);
                    self.finish_if_gone();
                    if self.code.is_none() && !self.is_killed {
                        return TreeEvent::CommandExited;
                    }
                }
                Some(Report::AllExited(code)) => self.code = Some(code),
                Some(Report::Expired) => {
                    self.is_killed = true;
                    return TreeEvent::Expired;
                }
                Some(_) if self.is_killed => {}
                Some(Report::CommandExited) => return TreeEvent::CommandExited,
                Some(Report::StoppedByTerminal) => return TreeEvent::StoppedByTerminal,
                Some(Report::Paused) => return TreeEvent::Paused,
                Some(Report::Started(_) | Report::NotStarted { .. }) => {}
            }
        }
    }

    /// Once the command and all tracked descendants have exited, closes the link, so that the
    /// watchdog ends any descendants that only the watchdog has found.
    fn finish_if_gone(&mut self) {
        if self.early_code.is_some() && self.descendants.are_gone() {
            self.code = self.early_code.take();
            if let Some(link) = &mut self.link {
                _ = shutdown(link.get_ref().get_ref(), Shutdown::Write);
            }
        }
    }

    fn reap(&mut self) {
        while let Ok(Some((id, status))) = wait(WaitOptions::NOHANG | WaitOptions::UNTRACED) {
            match self.watchdog == Some(id) {
                // Continue a stopped watchdog, which would neither watch nor report.
                true if status.stopped() => _ = kill_process(id, Signal::CONT),
                true => self.watchdog = None,
                false => {}
            }
        }
    }

    /// Sends a signal to the command's process group only.
    pub(crate) fn signal_group(&mut self, signal: Signal) {
        self.descendants.signal_group(signal);
    }

    /// Whether the tree was last [asked to end](Self::end) with TERM.
    pub(crate) fn was_sent_term(&self) -> bool {
        self.descendants.asked_with() == Some(Signal::TERM)
    }

    /// Asks the tree to end with this signal, and wakes the stopped processes so that they handle it.
    /// In a paused tree, they handle it when the tree is resumed.
    pub(crate) fn end(&mut self, signal: Signal) {
        self.descendants.ask_to_end(signal);
        if !self.is_paused {
            self.descendants.signal(Signal::CONT);
        }
    }

    /// Kills all descendants except those with [open calls](crate::supervisor::open_calls).
    /// [`Self::next_event`] repeats that until none is left.
    pub(crate) fn kill(&mut self) {
        self.is_killed = true;
        self.descendants.signal(Signal::KILL);
    }

    /// Stops all descendants until the tree is resumed.
    pub(crate) fn pause(&mut self) {
        self.is_paused = true;
        self.descendants.signal(Signal::STOP);
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.is_paused
    }

    pub(crate) fn resume(&mut self) {
        self.is_paused = false;
        self.descendants.signal(Signal::CONT);
    }
}

impl Drop for ProcessTree<'_> {
    fn drop(&mut self) {
        if self.code.is_none() {
            // An unsupervised tree must not keep running.
            self.kill();
        }
    }
}

/// The variables that the command does not inherit, because they give more than its grant does:
/// another session, this session, the folder with the cluster's root key, and a node's place in the
/// cluster.
const WITHHELD: [&str; 5] = [
    "EPOCHCTL_SESSION",
    "EPOCHCTL_OPEN_ID",
    "EPOCHCTL_KEYS",
    "EPOCHD_TICKET",
    "EPOCHD_TICKET_FILE",
];
/// A URL that PostgreSQL's clients reject for its port. An empty value would make `psql`
/// connect to its default database.
const DATABASE_WITHHELD: &str = "postgresql://localhost:withheld-by-epochctl-run";

/// Starts the watchdog, whose environment the command inherits. That environment lacks the secret
/// session id, with which the command could end the session.
async fn start_watchdog(
    assignment: &Assignment,
    grant: &Grant,
    files: &RunFiles,
) -> io::Result<(Pid, Link)> {
    let (socket, watchdogs_socket) = std::os::unix::net::UnixStream::pair()?;
    match io::stdin().is_terminal() {
        // Replace a terminal by /dev/null: a background group that reads from a terminal is
        // stopped, and would hold the scope without doing anything.
        true => link::send_file(&socket, File::open("/dev/null")?.as_fd())?,
        false => link::send_file(&socket, io::stdin().as_fd())?,
    }
    let mut command = watchdog::command(watchdogs_socket);
    for name in WITHHELD {
        command.env_remove(name);
    }
    // A URL here is the role of a gateway or of a guard's owner. A SQLite file has permissions of
    // its own.
    let is_url = |name| std::env::var(name).is_ok_and(|value| value.contains("://"));
    if is_url("EPOCH_LEDGER") {
        command.env_remove("EPOCH_LEDGER");
    }
    if is_url("EPOCHCTL_DATABASE") {
        command.env("EPOCHCTL_DATABASE", DATABASE_WITHHELD);
    }
    if let Some(task) = grant.task() {
        let intent = task.intent("").map_err(io::Error::other)?;
        // Remove what an enclosing `run` has set for its own task.
        command
            .env_remove("EPOCH_ATTEMPT")
            .env_remove("EPOCH_STEP")
            .env("EPOCH_TASK", task.as_str())
            .env("EPOCH_TASK_INTENT", intent.as_str());
        // `epoch-gateway stdio` reads this file, because an MCP client may not pass the variables on.
        let name = if grant.step().is_some() {
            "step"
        } else {
            "task"
        };
        std::fs::write(files.lease.with_file_name(name), intent.as_str())?;
    }
    if let Some(attempt) = grant.attempt() {
        command.env("EPOCH_ATTEMPT", attempt.to_string());
    }
    if let Some(step) = grant.step() {
        command.env("EPOCH_STEP", step.to_string());
    }
    let watchdog = command
        .env("EPOCH", grant.epoch().to_string())
        .env("EPOCH_SCOPE", grant.scope().as_str())
        .env("EPOCH_RUN_ID", grant.run_id())
        .env("EPOCH_CERT_FILE", &files.certificate)
        .env("EPOCH_BUNDLE_FILE", &files.bundles)
        .env(LEASE_VARIABLE, &files.lease)
        .env("EPOCH_PROGRESS_FILE", &files.progress)
        .env("EPOCH_SESSION", grant.session().hash().to_string())
        .spawn()?;
    // Drop `command`, which owns the other end of the socket. That end must close when the watchdog
    // dies.
    drop(command);
    socket.set_nonblocking(true)?;
    let mut socket = UnixStream::from_std(socket)?;
    socket.write_all(&link::line(assignment)).await?;
    Ok((Pid::from_child(&watchdog), BufReader::new(socket).lines()))
}

/// The watchdog's next report, or `None` once it has exited. Cancel-safe.
async fn next_report(link: &mut Link) -> Option<Report> {
    serde_json::from_str(&link.next_line().await.ok()??).ok()
}
