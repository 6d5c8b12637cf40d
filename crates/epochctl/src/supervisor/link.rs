//! Starts the watchdog, and defines the messages on the socket that joins it with `run` and the witness.
//!
//! `run` sends its standard input and an [`Assignment`]. From then on, it and the witness send
//! [`Notice`]s, and the watchdog sends [`Report`]s. Each message but the first is a line of JSON. All
//! of them come from one executable file, so the format need not be stable.

use std::env;
use std::ffi::OsString;
use std::io::{self, BufRead as _, BufReader, IoSlice, IoSliceMut, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use rustix::process::Pid;
use serde::{Deserialize, Serialize};

use crate::supervisor::platform;

/// Neither the watchdog's name nor its arguments contain "epochctl" or the command. So killing
/// processes by those words leaves it to end the rest.
const WATCHDOG: &str = "epoch-watchdog";

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Assignment {
    /// The process id of `run`.
    pub(super) run: i32,
    /// The command line of `run`.
    pub(crate) line: Vec<OsString>,
    /// The signals that the watchdog must catch before it unblocks them.
    pub(super) caught: Vec<i32>,
}

/// A process has received the signal with this number.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Notice {
    Run(i32),
    Witness(i32),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Report {
    /// The command runs under this process id.
    Started { command: i32, lease_file: OsString },
    /// Asks `run` and the witness each for a notice of [`ECHO`](super::signals::ECHO), which comes
    /// after the notices of all signals that they have received so far.
    Ask,
    /// No descendant is left, and `run` must exit with this code.
    Exit(u8),
}

/// The watchdog's end of the socket.
#[derive(Debug)]
pub(crate) struct WatchdogLink {
    pub(crate) assignment: Assignment,
    pub(super) socket: UnixStream,
    /// The notices that were read along with the assignment.
    pub(super) read_ahead: Vec<u8>,
}

impl WatchdogLink {
    /// Starts a watchdog at the other end of `socket`.
    pub(super) fn spawn(
        socket: &mut UnixStream,
        other_end: UnixStream,
        assignment: &Assignment,
    ) -> io::Result<Pid> {
        let by_name = || env::args_os().next().unwrap_or_default().into();
        let watchdog = Command::new(platform::own_program().unwrap_or_else(by_name))
            .arg0(WATCHDOG)
            .stdin(OwnedFd::from(other_end))
            .spawn()?;
        send_file(&*socket, io::stdin().as_fd())?;
        socket.write_all(&line(assignment))?;
        Ok(Pid::from_child(&watchdog))
    }

    /// If this process was started as a watchdog, reads its assignment, and takes over the standard
    /// input of `run`.
    pub(crate) fn accept() -> Option<io::Result<Self>> {
        (env::args_os().next()? == WATCHDOG).then(|| {
            platform::set_process_name(WATCHDOG);
            let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
            nix::unistd::dup2_stdin(receive_file(&socket)?)?;
            let (mut reader, mut first) = (BufReader::new(&socket), String::new());
            reader.read_line(&mut first)?;
            Ok(Self {
                assignment: serde_json::from_str(&first)?,
                read_ahead: reader.buffer().to_vec(),
                socket,
            })
        })
    }

    /// Tells `run` its exit code.
    pub(crate) fn exit(self, code: u8) {
        send(&self.socket, &Report::Exit(code));
    }
}

fn line(message: &impl Serialize) -> Vec<u8> {
    // Numbers and strings always serialise.
    let mut line = serde_json::to_vec(message).unwrap_or_default();
    line.push(b'\n');
    line
}

/// Sends a short message whole, or not at all. It never blocks: the other end may be stopped.
///
/// macOS ignores `DONTWAIT`. But the watchdog's end is non-blocking, and the others may wait.
pub(super) fn send(socket: impl AsFd, message: &impl Serialize) {
    _ = rustix::net::send(socket, &line(message), SendFlags::DONTWAIT);
}

fn send_file(socket: impl AsFd, file: BorrowedFd<'_>) -> io::Result<()> {
    let files = [file];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&files));
    // Send one byte, because a descriptor can only be sent along with data.
    let data = [IoSlice::new(&[0])];
    sendmsg(socket, &data, &mut control, SendFlags::empty())?;
    Ok(())
}

fn receive_file(socket: impl AsFd) -> io::Result<OwnedFd> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let mut byte = [0];
    let mut data = [IoSliceMut::new(&mut byte)];
    recvmsg(socket, &mut data, &mut control, RecvFlags::empty())?;
    let file = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut files) => files.next(),
        _ => None,
    });
    Ok(file.ok_or(io::ErrorKind::UnexpectedEof)?)
}
