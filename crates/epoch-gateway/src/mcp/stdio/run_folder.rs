//! The folder of the `epochctl run` process under which this wrapper runs.
//!
//! When its scope is lost, `run` kills all descendants, except a wrapper that has announced an open
//! call here. `supervisor/open_calls.rs` in `epochctl` defines these files.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{FlockOperation, fcntl_lock};
use uuid::Uuid;

use crate::clock::uptime;
use crate::naming::Block;
use crate::settings::variable;

/// The first word in the lease file and in each call's file. It is followed by a deadline on the
/// boot clock.
const FORMAT: &str = "epoch-lease-1";
pub(super) const LEASE_VARIABLE: &str = "EPOCH_LEASE_FILE";

/// The task or step under which `epochctl run` has started its command. If the MCP client has not
/// passed the variables on, the files in the `run`'s folder tell.
pub(super) fn block(run: Option<&RunFolder>) -> Block {
    let read = |name| fs::read_to_string(run?.lease.with_file_name(name)).ok();
    let task = variable("EPOCH_TASK_INTENT");
    let step = task.clone().filter(|_| variable("EPOCH_STEP").is_some());
    Block {
        step: step.or_else(|| read("step")),
        task: task.or_else(|| read("task")),
        is_unanswered: false,
    }
}

#[derive(Clone)]
pub(super) struct RunFolder {
    lease: PathBuf,
}

impl RunFolder {
    /// Finds the folder of the enclosing `epochctl run`. MCP clients pass on few environment
    /// variables, so the certificate's path may be the only clue to that folder.
    pub(super) fn find(certificate_file: Option<&Path>) -> Option<Self> {
        let named = std::env::var_os(LEASE_VARIABLE).map(PathBuf::from);
        let lease = named.or_else(|| Some(certificate_file?.with_file_name("lease")))?;
        let text = fs::read_to_string(&lease).ok()?;
        text.starts_with(FORMAT).then_some(Self { lease })
    }

    pub(super) fn lease(&self) -> &Path {
        &self.lease
    }

    /// Whether `epochctl run` has reported the loss of its grant. After that report, its command
    /// keeps running for another second.
    pub(super) fn is_lost(&self) -> bool {
        fs::read_to_string(&self.lease).is_ok_and(|text| text == format!("{FORMAT} 0\n"))
    }

    /// Asks `epochctl run` not to kill this process and its server, for at most `limit`.
    pub(super) fn announce(&self, limit: Duration) -> io::Result<OpenCall> {
        let calls = self.lease.with_file_name("calls");
        let path = calls.join(Uuid::new_v4().to_string());
        let file = File::create_new(&path)?;
        let mut call = OpenCall { path, file };
        let deadline_ms = uptime().saturating_add(limit).as_millis();
        writeln!(call.file, "{FORMAT} {deadline_ms}")?;
        // Lock the file last, so that a locked file is always complete.
        fcntl_lock(&call.file, FlockOperation::NonBlockingLockExclusive)?;
        Ok(call)
    }
}

/// The announcement of an open call to `epochctl run`. Dropping this value withdraws the
/// announcement.
pub(super) struct OpenCall {
    path: PathBuf,
    file: File,
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        // Ignore errors: a leftover file has no lock, so `run` ignores it.
        drop(fs::remove_file(&self.path));
    }
}
