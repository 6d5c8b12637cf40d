//! The tool calls that `epoch-gateway stdio` has open under the command.
//!
//! Killing a wrapper does not undo its call. The kill only loses the call's outcome, and the next
//! holder is then blocked until a person resolves the call. So a wrapper and its server are spared
//! while a call is open. The ledger holds the next holder back meanwhile, and the wrapper forwards
//! no new call.
//!
//! For each call, the wrapper keeps a file in the folder `calls` beside the lease file. The file
//! has the call's time limit as a [`LeaseDeadline`], and a POSIX lock. The lock identifies the
//! wrapper's process in any PID namespace, and ends with that process. The two programs' versions
//! may differ, so this format must not change.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;
use std::{env, io, thread};

use rustix::process::{FlockType, Pid, fcntl_getlk};

use crate::supervisor::lease_deadline::{LEASE_VARIABLE, LeaseDeadline};

const FOLDER: &str = "calls";

/// The time-out for listing the open calls, so that a hanging file system cannot keep a lost
/// command alive. It can delay one signal by this much.
const LIST_WITHIN: Duration = Duration::from_millis(500);

/// Creates the folder of open calls. If this `run` is nested in another `run`, the folder is a link
/// to the outer one's folder, because both must spare a wrapper that has an open call.
pub(crate) fn create_folder(lease_file: &Path) -> io::Result<()> {
    let folder = lease_file.with_file_name(FOLDER);
    let outer = env::var_os(LEASE_VARIABLE).map(|lease| Path::new(&lease).with_file_name(FOLDER));
    match outer.filter(|outer| outer.is_dir()) {
        Some(outer) => symlink(outer, folder),
        None => fs::create_dir(folder),
    }
}

#[derive(Debug)]
pub(crate) struct OpenCalls {
    folder: PathBuf,
    /// The wrapper and the time limit of each call, as last listed.
    listed: Vec<(Pid, LeaseDeadline)>,
    /// A listing that did not end in time. No other listing starts while it runs.
    overdue: Option<Receiver<Vec<(Pid, LeaseDeadline)>>>,
}

impl OpenCalls {
    pub(crate) fn beside(lease_file: &Path) -> Self {
        Self {
            folder: lease_file.with_file_name(FOLDER),
            listed: Vec::new(),
            overdue: None,
        }
    }

    /// Returns the processes that have an open call whose time limit has not passed yet.
    pub(crate) fn wrappers(&mut self) -> Vec<Pid> {
        self.refresh();
        let open = self
            .listed
            .iter()
            .filter(|(_, limit)| !limit.left().is_zero());
        open.map(|(wrapper, _)| *wrapper).collect()
    }

    fn refresh(&mut self) {
        if self
            .overdue
            .as_ref()
            .is_some_and(|listing| listing.try_recv().is_err())
        {
            return;
        }
        self.overdue = None;
        let (sender, listing) = mpsc::channel();
        let folder = self.folder.clone();
        let started = thread::Builder::new().spawn(move || sender.send(list(&folder)));
        if started.is_ok() {
            match listing.recv_timeout(LIST_WITHIN) {
                Ok(listed) => self.listed = listed,
                Err(_timeout) => self.overdue = Some(listing),
            }
        }
    }
}

fn list(folder: &Path) -> Vec<(Pid, LeaseDeadline)> {
    let read = |path: PathBuf| {
        let file = File::open(&path).ok()?;
        let lock = fcntl_getlk(file, &FlockType::ReadLock.into()).ok()??;
        Some((lock.pid?, LeaseDeadline::read(&path).ok()?))
    };
    let entries = fs::read_dir(folder).into_iter().flatten();
    entries
        .filter_map(|entry| read(entry.ok()?.path()))
        .collect()
}
