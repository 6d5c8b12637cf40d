//! The process that the caller has started. It reports its signals to the watchdog, stops when job
//! control says so, and ends as the command has ended.
//!
//! Invariant: it exits only when no known descendant is left. If the watchdog dies, it kills them.

use std::io::{self, BufRead as _, BufReader};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{env, fs, thread};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, wait, waitpid};

use crate::exit::RUN_LOST;
use crate::supervisor::descendants::{Descendants, KILL_INTERVAL};
use crate::supervisor::link::{self, Assignment, Notice, Report, WatchdogLink};
use crate::supervisor::platform;
use crate::supervisor::signals::{self, ECHO};
use crate::supervisor::terminal::{self, TerminalModes};
use crate::supervisor::witness::Witness;

/// What the watchdog has reported before it closed the link.
#[derive(Default)]
struct Reported {
    command: Option<Pid>,
    lease_file: PathBuf,
    code: Option<u8>,
}

/// Starts a watchdog for this process's command line, and waits for it. Returns the exit code, or
/// `None` if the watchdog has died. Call this before any other thread is started.
///
/// If a signal that this process has received too has ended the command, it ends this process.
pub(crate) fn stand_in() -> io::Result<Option<u8>> {
    if !platform::lists_processes() && terminal::open().is_some() {
        return Err(io::Error::other(
            "at a terminal, its descendants can be found only in /proc, which is not mounted for \
             this PID namespace; mount it, or leave the terminal with `setsid -w epochctl run`",
        ));
    }
    let terminal = TerminalModes::save();
    let is_subreaper = platform::adopt_orphans()?;
    // A shell that ends with `exec epochctl run` leaves its children to this process.
    let strangers = is_subreaper.then(|| platform::children(getpid()));
    let assignment = Assignment {
        run: getpid().as_raw_pid(),
        line: env::args_os().collect(),
        caught: signals::of_a_watchdog(),
    };
    let (mut socket, other_end) = UnixStream::pair()?;
    signals::block();
    let watchdog = WatchdogLink::spawn(&mut socket, other_end, &assignment)?;
    signals::unblock();
    // On a system without a shell, every signal counts as sent to `run` alone.
    let witness = Witness::spawn(&assignment.caught, &socket).ok();
    signals::block();

    let own_children = [Some(watchdog), witness.as_ref().map(|witness| witness.id)];
    thread::Builder::new().spawn(move || reap(own_children))?;
    let is_over = Arc::new(AtomicBool::new(false));
    let reporting = {
        let (socket, is_over) = (socket.try_clone()?, Arc::clone(&is_over));
        thread::Builder::new().spawn(move || report(assignment.caught, &socket, &is_over))?
    };
    let reported = follow(&socket, witness);
    // Leave no zombie: a container's first process may reap nothing.
    for child in own_children.into_iter().flatten() {
        _ = waitpid(Some(child), WaitOptions::empty());
    }
    if reported.code.is_none() {
        kill_orphans(&reported, watchdog, strangers);
    }
    if let (None | Some(RUN_LOST), Some(terminal)) = (reported.code, terminal) {
        terminal.restore();
    }

    is_over.store(true, Ordering::SeqCst);
    signals::echo();
    let received = reporting.join().unwrap_or_default();
    // A shell goes on with its script after Ctrl-C, unless INT has ended its child. And to systemd,
    // exit code 143 is a failure, but an end by TERM is not.
    for signal in [Signal::TERM, Signal::INT, Signal::HUP].map(Signal::as_raw) {
        if reported.code.map(i32::from) == Some(128 + signal) && received.contains(&signal) {
            signals::die_of(signal);
        }
    }
    Ok(reported.code)
}

/// Serves the watchdog until it has exited.
fn follow(socket: &UnixStream, mut witness: Option<Witness>) -> Reported {
    let mut reported = Reported::default();
    let lines = BufReader::new(socket).lines();
    for report in lines.map_while(|line| serde_json::from_str(&line.ok()?).ok()) {
        match report {
            Report::Started {
                command,
                lease_file,
            } => {
                reported.command = Pid::from_raw(command);
                reported.lease_file = lease_file.into();
            }
            Report::Ask => {
                signals::echo();
                if witness
                    .as_mut()
                    .is_none_or(|witness| witness.ask().is_err())
                {
                    link::send(socket, &Notice::Witness(ECHO.as_raw()));
                }
            }
            Report::Exit(code) => reported.code = Some(code),
        }
    }
    reported
}

/// Reports this process's signals until an echo finds `is_over` set. Returns their numbers.
fn report(watched: Vec<i32>, socket: &UnixStream, is_over: &AtomicBool) -> Vec<i32> {
    let mut received = Vec::new();
    for number in signals::blocked(watched) {
        if number == ECHO.as_raw() && is_over.load(Ordering::SeqCst) {
            break;
        }
        link::send(socket, &Notice::Run(number));
        if !received.contains(&number) {
            received.push(number);
        }
    }
    received
}

/// Reaps all children, and continues these if they are stopped.
fn reap(own_children: [Option<Pid>; 2]) {
    loop {
        match wait(WaitOptions::UNTRACED) {
            Ok(Some((id, status))) if status.stopped() && own_children.contains(&Some(id)) => {
                _ = kill_process(id, Signal::CONT);
            }
            Ok(_) | Err(Errno::INTR) => {}
            Err(_no_child) => return,
        }
    }
}

/// Kills what a dead watchdog has left. `strangers` is `None` if this process is no subreaper.
fn kill_orphans(reported: &Reported, watchdog: Pid, strangers: Option<Vec<Pid>>) {
    // The watchdog may have died between the command's start and its report.
    let command = reported.command.unwrap_or(watchdog);
    let lease_file = &reported.lease_file;
    let mut orphans = match strangers {
        Some(strangers) => Descendants::new(getpid(), command, strangers, lease_file),
        None => Descendants::tracked(watchdog, command, lease_file),
    };
    // Look before the first KILL, after which a process may be known by no parent.
    while !orphans.are_gone() {
        orphans.signal(Signal::KILL);
        thread::sleep(KILL_INTERVAL);
    }
    orphans.signal(Signal::KILL);
    drop(Path::parent(lease_file).map(fs::remove_dir_all));
}
