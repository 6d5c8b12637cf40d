//! Process groups of real shell scripts.

use rustix::process::{kill_process, waitpid};
use tempfile::NamedTempFile;
use tokio::sync::{Mutex, MutexGuard};

use super::GroupEvent::{AllExited, CommandExited, StoppedByTerminal};
use super::*;

/// One group at a time: each reaps all children of this process.
static EXCLUSIVE: Mutex<()> = Mutex::const_new(());

/// The file `$READY`, through which a script reports to its test.
struct ReadyFile(
    NamedTempFile,
    #[expect(dead_code, reason = "a guard")] MutexGuard<'static, ()>,
);

impl ReadyFile {
    /// Waits for a whole line.
    async fn line(&self) -> String {
        poll_file(&self.0.path().display().to_string(), "\n").await
    }
}

/// Waits until a file contains `part`, and returns its text.
async fn poll_file(path: &str, part: &str) -> String {
    loop {
        match std::fs::read_to_string(path).unwrap() {
            text if text.contains(part) => return text,
            _ => sleep(POLL_INTERVAL).await,
        }
    }
}

/// Waits for the whole group. The command may exit before or after members that exit with it.
async fn exit_code(group: &mut ProcessGroup) -> u8 {
    loop {
        match group.next_event().await {
            AllExited(code) => return code,
            event => assert_eq!(event, CommandExited),
        }
    }
}

async fn shell(script: &str) -> (ProcessGroup, ReadyFile) {
    let ready = ReadyFile(NamedTempFile::new().unwrap(), EXCLUSIVE.lock().await);
    let command = ["sh", "-c", script].map(OsString::from);
    let group = ProcessGroup::spawn(&command, &[("READY", ready.0.path().into())]);
    (group.unwrap(), ready)
}

#[tokio::test]
async fn the_exit_code_is_the_commands_or_128_plus_its_signal() {
    // A command that another process has stopped is waited for.
    let stopped = "(until grep -q ') T ' /proc/$$/stat; do :; done; kill -CONT $$) & \
                   kill -STOP $$; wait; exit 3";
    for (script, code) in [("exit 7", 7), ("kill -KILL $$", 137), (stopped, 3)] {
        let (mut group, _ready) = shell(script).await;
        assert_eq!(group.next_event().await, AllExited(code));
    }
}

#[tokio::test]
async fn a_missing_program_and_one_that_is_not_executable_have_different_codes() {
    let _guard = EXCLUSIVE.lock().await;
    let start = |program: &str| ProcessGroup::spawn(&[program.into()], &[]).unwrap_err();
    assert_eq!(start("/nowhere/at/all").code, RUN_NOT_FOUND);
    assert_eq!(start("/").code, RUN_CANNOT_EXECUTE);
}

#[tokio::test]
async fn leftover_children_and_terminal_stops_are_reported_and_ended_by_term() {
    for (script, event, code) in [
        // The child is stopped, so it must be woken to handle TERM.
        ("sleep 600 & kill -STOP $!; exit 3", CommandExited, 3),
        ("kill -TTIN $$; exit 3", StoppedByTerminal, 128 + 15),
        ("kill -TTOU $$; exit 3", StoppedByTerminal, 128 + 15),
    ] {
        let (mut group, _ready) = shell(script).await;
        assert_eq!(group.next_event().await, event);
        group.end(Signal::TERM);
        assert_eq!(group.next_event().await, AllExited(code));
    }
}

#[tokio::test]
async fn a_zombie_whose_parent_is_outside_the_group_does_not_count() {
    // The parent moves to a session of its own, and never reaps its child.
    let script = "(sh -c 'exit 0' & exec setsid sh -c 'echo $$ > $READY; exec sleep 600') & exit 3";
    let (mut group, ready) = shell(script).await;
    assert_eq!(exit_code(&mut group).await, 3);
    let parent = ready.line().await.trim().parse().unwrap();
    kill_process(Pid::from_raw(parent).unwrap(), Signal::KILL).unwrap();
}

#[tokio::test]
async fn a_member_that_ignores_term_keeps_the_group_alive() {
    let script = "(trap '' TERM; echo > $READY; while :; do sleep 1; done) & wait";
    let (mut group, ready) = shell(script).await;
    ready.line().await;
    group.end(Signal::TERM);
    assert_eq!(group.next_event().await, CommandExited);
    group.end(Signal::KILL);
    assert_eq!(group.next_event().await, AllExited(128 + 15));
}

#[tokio::test]
async fn a_terminal_stop_is_reported_only_once() {
    let script = "trap '' TERM; kill -TTIN $$; echo > $READY; kill -TTIN $$; exit 3";
    let (mut group, ready) = shell(script).await;
    assert_eq!(group.next_event().await, StoppedByTerminal);
    group.end(Signal::TERM);
    ready.line().await;
    poll_file(&format!("/proc/{}/stat", group.id.as_raw_pid()), ") T ").await;
    group.reap();
    assert_eq!(group.terminal, TerminalStop::Reported);
    group.end(Signal::KILL);
    assert_eq!(group.next_event().await, AllExited(128 + 9));
}

#[tokio::test]
async fn a_signal_reaches_the_group_and_kill_does_so_even_while_it_is_paused() {
    for (signal, pause, code) in [
        (Signal::INT, false, 9),
        (Signal::TERM, true, 9),
        (Signal::KILL, true, 128 + 9),
    ] {
        // The shell runs its trap only once the child has exited, so both must get the signal.
        let script = "trap 'exit 9' INT TERM; sh -c 'echo $$ > $READY; exec sleep 600'; exit 1";
        let (mut group, ready) = shell(script).await;
        let child = ready.line().await;
        poll_file(&format!("/proc/{}/stat", child.trim()), "(sleep)").await;
        if pause {
            group.pause();
        }
        group.end(signal);
        if signal == Signal::TERM {
            group.resume();
        }
        assert_eq!(exit_code(&mut group).await, code);
    }
}

#[tokio::test]
async fn a_dropped_group_is_killed() {
    let (group, _ready) = shell("sleep 600").await;
    let id = group.id;
    drop(group);
    let (reaped, status) = waitpid(Some(id), WaitOptions::empty()).unwrap().unwrap();
    assert_eq!((reaped, status.terminating_signal()), (id, Some(9)));
}
