//! Running another program.

use std::ffi::OsString;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};

/// Runs a command, which must succeed. Returns its stdout.
pub fn stdout_of(command: &mut Command) -> Result<Vec<u8>> {
    let output = command.stdin(Stdio::null()).output();
    let output =
        output.with_context(|| format!("cannot run {}", command.get_program().display()))?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "{}: {stdout}{stderr}",
        output.status
    );
    Ok(output.stdout)
}

/// Builds a command that runs `program` under the wrapper command `launcher`. If `launcher` is
/// empty, the program runs directly.
pub fn launched(launcher: &[OsString], program: &Path) -> Command {
    let Some((first, arguments)) = launcher.split_first() else {
        return Command::new(program);
    };
    let mut command = Command::new(first);
    command.args(arguments).arg(program);
    command
}
