//! What differs between Linux and macOS.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use rustix::process::Pid;

#[cfg(target_os = "linux")]
pub(crate) use self::linux::*;
#[cfg(target_os = "macos")]
pub(crate) use self::macos::*;
use crate::exit::{CliError, CliResult};

/// A process that has not exited.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Process {
    pub(crate) id: Pid,
    /// Tells it from an earlier process with the same id. The unit is the system's.
    pub(crate) started: u64,
    pub(crate) parent: Option<Pid>,
    pub(crate) group: Pid,
    /// Whether its environment can be read, and has the entry that was looked for.
    pub(crate) is_marked: bool,
}

/// Refuses a command that reads `/proc`, or uses calls that only Linux has.
pub(crate) fn require_linux(command: &str) -> CliResult {
    match cfg!(target_os = "linux") {
        true => Ok(()),
        false => Err(CliError::usage(
            format!("`epochctl {command}` works only on Linux"),
            "run it on a Linux host, or in a container",
        )),
    }
}

/// Those of the signals that this process ignores, or none if there is no shell.
///
/// `sigaction` is unsafe, and the `ps` of macOS does not show them. But a child inherits them, and
/// POSIX forbids a shell to trap a signal that was ignored at its start.
fn ignored_by_a_shell(signals: &[i32]) -> Vec<i32> {
    const PRINT_TRAPPED: &str = r#"for n; do trap "echo $n" $n; kill -$n $$; done; exit 0"#;
    let signals = signals.iter().filter(|it| !REAL_TIME_SIGNALS.contains(it));
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", PRINT_TRAPPED, "sh"]);
    shell.args(signals.clone().map(i32::to_string));
    let output = shell.env_clear().process_group(0).output().ok();
    let Some(output) = output.filter(|output| output.status.success()) else {
        return Vec::new();
    };
    let trapped = String::from_utf8_lossy(&output.stdout);
    let is_ignored = |signal: &i32| !trapped.lines().any(|line| line == signal.to_string());
    signals.copied().filter(is_ignored).collect()
}
