//! Keeps tokio away from the descriptors of a forked child that has closed the inherited ones.
//!
//! The first tokio runtime with I/O makes a socket pair for signals, and a static keeps its
//! numbers. Every later runtime duplicates the receiver's number and reads from it, also in a
//! child where that number now names the program's own file (tokio's `runtime/signal/mod.rs`).
//! No setting turns that off. So the pair gets a number that programs rarely reach, and each
//! runtime starts only once that number is known to be ours. Nothing writes to the sender: this
//! module registers no signal.

use std::os::fd::{AsRawFd as _, OwnedFd, RawFd};
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::{fs, io, mem};

use rustix::io::fcntl_dupfd_cloexec;
use rustix::process::{Resource, getrlimit};
use tokio::runtime::Builder;

/// Where the pair goes. A file that another thread opens meanwhile must still fit `select`.
const NUMBER_MAX: RawFd = 960;
/// More descriptors than a runtime opens when it starts.
const OPENED_MAX: usize = 16;

/// Locked only under the interpreter lock, so never during a fork.
static RECEIVER: Mutex<Option<Receiver>> = Mutex::new(None);

#[derive(Debug)]
struct Receiver {
    number: RawFd,
    /// Such as `socket:[4711]`.
    name: PathBuf,
}

/// Call it before building a runtime.
pub(crate) fn secure() -> io::Result<()> {
    let mut known = RECEIVER.lock().unwrap_or_else(PoisonError::into_inner);
    match known.as_mut() {
        None => *known = create()?,
        Some(receiver) => receiver.restore()?,
    }
    Ok(())
}

/// Has tokio make its pair while all low numbers are taken. Without `/proc` it finds no receiver.
fn create() -> io::Result<Option<Receiver>> {
    let limit = getrlimit(Resource::Nofile).current;
    let limit = limit.and_then(|limit| RawFd::try_from(limit).ok());
    let lowest = limit.map_or(NUMBER_MAX, |limit| NUMBER_MAX.min(limit / 4 * 3));
    let filler = OwnedFd::from(UnixDatagram::unbound()?);
    // The kernel then grows its table once, which is slow in a process with threads.
    drop(fcntl_dupfd_cloexec(&filler, lowest)?);
    let (mut low, mut next) = (Vec::new(), Vec::new());
    while next.len() < OPENED_MAX {
        let copy = filler.try_clone()?;
        if copy.as_raw_fd() < lowest {
            low.push(copy);
        } else {
            next.push(copy);
        }
    }
    let numbers: Vec<RawFd> = next.into_iter().map(|copy| copy.as_raw_fd()).collect();

    let runtime = Builder::new_current_thread().enable_io().build()?;
    let names: Vec<PathBuf> = numbers.iter().copied().filter_map(name_of).collect();
    drop((runtime, low));
    // The receiver outlives the runtime, which had a duplicate of it.
    Ok(numbers.into_iter().find_map(|number| {
        let name = name_of(number)?;
        let was_duplicated = names.iter().filter(|other| **other == name).count() == 2;
        was_duplicated.then_some(Receiver { number, name })
    }))
}

impl Receiver {
    /// If the receiver was closed, puts a socket that is never readable in its place.
    fn restore(&mut self) -> io::Result<()> {
        if name_of(self.number).as_ref() == Some(&self.name) {
            return Ok(());
        }
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        let mut socket = OwnedFd::from(socket);
        if socket.as_raw_fd() != self.number {
            // Unlike `dup2`, this never closes what is there.
            socket = fcntl_dupfd_cloexec(&socket, self.number)?;
        }
        if socket.as_raw_fd() != self.number {
            return Err(io::Error::other(format!(
                "epochd needs file descriptor {}, which this process closed after a fork and now \
                 uses for something else; call epochd.connect() before opening so many files",
                self.number
            )));
        }
        self.name = name_of(self.number).unwrap_or_default();
        mem::forget(socket);
        Ok(())
    }
}

fn name_of(number: RawFd) -> Option<PathBuf> {
    fs::read_link(format!("/proc/self/fd/{number}")).ok()
}
