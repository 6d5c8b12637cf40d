//! Defines the messages that `run` and its watchdog send each other over their socket.
//!
//! `run` sends the command's standard input, an [`Assignment`], and from then on the lease's
//! deadline. The watchdog sends [`Report`]s. Each message but the first is a line of JSON. Both
//! ends are the same executable file, so the format need not be stable.

use std::ffi::OsString;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use rustix::io::{FdFlags, fcntl_setfd};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Assignment {
    pub(crate) program: OsString,
    pub(crate) arguments: Vec<OsString>,
    /// The first [`LeaseDeadline`](crate::supervisor::lease_deadline::LeaseDeadline).
    pub(crate) deadline_ms: u64,
    /// The time between TERM and KILL if `run` dies.
    pub(crate) grace: Duration,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Report {
    /// The command runs under this process id, which is its group's too.
    Started(i32),
    NotStarted {
        is_missing: bool,
        why: String,
    },
    /// The command used the terminal, and was stopped. Sent once.
    StoppedByTerminal,
    /// `run` was stopped, so the watchdog has stopped all descendants.
    Paused,
    /// The lease has ended, so the watchdog kills all descendants.
    Expired,
    /// The command has exited, and has left descendants behind.
    CommandExited,
    /// The watchdog has no child left. The value is the command's exit code, or 128 plus its fatal
    /// signal.
    AllExited(u8),
}

pub(crate) fn line(message: &impl Serialize) -> Vec<u8> {
    // Numbers and strings always serialise.
    let mut line = serde_json::to_vec(message).unwrap_or_default();
    line.push(b'\n');
    line
}

/// Sends a short message whole, or not at all. It never blocks: the other end may be stopped.
///
/// macOS ignores `DONTWAIT`. But the socket of `run` is non-blocking, and the watchdog's few
/// reports fit into the buffer.
pub(crate) fn send(socket: impl AsFd, message: &impl Serialize) {
    _ = rustix::net::send(socket, &line(message), SendFlags::DONTWAIT);
}

pub(crate) fn send_file(socket: impl AsFd, file: BorrowedFd<'_>) -> io::Result<()> {
    let files = [file];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&files));
    // Send one byte, because a descriptor can only be sent along with data.
    let data = [IoSlice::new(&[0])];
    sendmsg(socket, &data, &mut control, SendFlags::empty())?;
    Ok(())
}

pub(crate) fn receive_file(socket: impl AsFd) -> io::Result<OwnedFd> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let mut byte = [0];
    let mut data = [IoSliceMut::new(&mut byte)];
    recvmsg(socket, &mut data, &mut control, RecvFlags::empty())?;
    let file = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut files) => files.next(),
        _ => None,
    });
    let file = file.ok_or(io::ErrorKind::UnexpectedEof)?;
    // Set close-on-exec afterwards, because macOS cannot set it while receiving. No other thread
    // starts a process meanwhile.
    fcntl_setfd(&file, FdFlags::CLOEXEC)?;
    Ok(file)
}
