//! The id and the exit code of a child process: the wrapper, or the server.

use std::process::{ExitCode, ExitStatus};

use anyhow::{Result, anyhow};
use rustix::process::Pid;
use tokio::process::Child;

pub(super) fn process_id(child: &Child) -> Option<Pid> {
    Pid::from_raw(child.id()?.try_into().ok()?)
}

pub(super) fn exit_code(process: &str, status: ExitStatus) -> Result<ExitCode> {
    let code = status.code().and_then(|code| u8::try_from(code).ok());
    code.map(Into::into)
        .ok_or_else(|| anyhow!("{process} has ended by {status}"))
}
