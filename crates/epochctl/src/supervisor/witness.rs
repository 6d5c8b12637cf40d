//! The process that gets a signal whenever the command gets it from somebody else.
//!
//! A signal does not say whether it was sent to one process, to a process group, or to each process
//! of a service in turn. Only in the first case must `run` pass it on. The witness is in the same
//! group and service. It is a shell, so that `pidof` and `pkill` do not find it along with `run`.

use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{ChildStdin, Command, Stdio};

use rustix::process::{Pid, Signal};

use crate::supervisor::signals::{ECHO, JOB_STOPS};

/// Prints a [`Notice`](super::link::Notice) for each signal in its arguments, and one of the signal
/// `$0` for each line of input. In some shells a signal makes `read` fail, as the end of input does.
const SCRIPT: &str = r#"say() { echo "{\"Witness\":$1}"; more=1; }
for n; do command trap "say $n" $n; done
more=1; while [ "$more" ]; do more=; read -r line && say $0; done"#;

/// The witness, as `run` sees it. It exits when this value is dropped, or `run` dies.
#[derive(Debug)]
pub(super) struct Witness {
    pub(super) id: Pid,
    input: ChildStdin,
}

impl Witness {
    /// Starts a witness of `signals` and of job control. No signal may be blocked.
    pub(super) fn spawn(signals: &[i32], socket: &UnixStream) -> io::Result<Self> {
        let numbers = [ECHO].into_iter().chain(JOB_STOPS).map(Signal::as_raw);
        let numbers = numbers.chain(signals.iter().copied());
        let mut child = Command::new("/bin/sh")
            .args(["-c", SCRIPT])
            .args(numbers.map(|number| number.to_string()))
            .env_clear()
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
        self.input.write_all(b"\n")
    }
}
