//! The process that gets a signal whenever the command gets it from somebody else.
//!
//! A signal does not say whether it was sent to one process, to a process group, or to each process
//! of a service in turn. Only in the first case must `run` pass it on. The witness is in the same
//! group and service, but nobody knows its process id.

use std::ffi::OsString;
use std::io::{self, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{ChildStdin, ExitCode, Stdio};
use std::thread;

use rustix::process::{Pid, Signal};

use crate::supervisor::link::{self, Notice};
use crate::supervisor::signals::{self, JOB_STOPS};

const NAME: &str = "epoch-witness";

/// The witness, as `run` sees it. It exits when this value is dropped, or `run` dies.
#[derive(Debug)]
pub(super) struct Witness {
    pub(super) id: Pid,
    input: ChildStdin,
}

impl Witness {
    /// Starts the witness. The caller must have blocked all signals, so that it misses none. It
    /// sends no notice before it is first [asked](Self::ask).
    pub(super) fn spawn(command: &[OsString], socket: &UnixStream) -> io::Result<Self> {
        let mut child = link::own_program_as(NAME)
            // With these arguments, a `pkill -f` that finds the command finds the witness too.
            .args(command)
            .stdin(Stdio::piped())
            .stdout(OwnedFd::from(socket.try_clone()?))
            .stderr(Stdio::null())
            .spawn()?;
        Ok(Self {
            id: Pid::from_child(&child),
            input: child.stdin.take().ok_or(io::ErrorKind::BrokenPipe)?,
        })
    }

    /// Asks for an echo. This fails if the witness has died.
    pub(super) fn ask(&mut self) -> io::Result<()> {
        self.input.write_all(&[0])
    }
}

/// If this process was started as a witness, does that job.
pub(crate) fn main() -> Option<ExitCode> {
    link::was_started_as(NAME).then(|| {
        let is_asked = || io::stdin().read_exact(&mut [0]).is_ok();
        if is_asked() && thread::Builder::new().spawn(report).is_ok() {
            while is_asked() {
                signals::echo();
            }
        }
        ExitCode::SUCCESS
    })
}

fn report() {
    let watched = signals::passed_on().chain(JOB_STOPS).chain([Signal::CONT]);
    for number in signals::blocked(watched.map(Signal::as_raw)) {
        link::send(io::stdout(), &Notice::Witness(number));
    }
}
