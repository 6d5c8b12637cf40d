//! Finds out which process has opened a loopback connection.
//!
//! A proxy cannot tell which node is calling: the traffic is encrypted, and nodes do not bind their
//! outgoing sockets to a known address. The kernel knows: `/proc/net/tcp` has each socket's inode,
//! and `/proc/PID/fd` shows the inode's owner.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::OnceLock;

use parking_lot::Mutex;

/// The calling end of one connection.
#[derive(Debug)]
pub(super) struct Caller {
    ports: [u16; 2],
    inode: OnceLock<String>,
    /// Earlier answers of [`Self::is`].
    known: Mutex<BTreeMap<u32, bool>>,
}

impl Caller {
    pub(super) fn new(from: SocketAddr, to: SocketAddr) -> Self {
        Self {
            ports: [from.port(), to.port()],
            inode: OnceLock::new(),
            known: Mutex::default(),
        }
    }

    /// Whether process `pid` opened the connection. `/proc/net/tcp` can miss a socket while other
    /// sockets open and close, so a miss is not cached.
    pub(super) fn is(&self, pid: u32) -> bool {
        let look_up = || {
            let table = fs::read_to_string("/proc/net/tcp").ok()?;
            let inode = inode_in(&table, self.ports)?;
            Some(self.inode.get_or_init(|| format!("socket:[{inode}]")))
        };
        let Some(inode) = self.inode.get().or_else(look_up) else {
            return false;
        };
        let mut known = self.known.lock();
        *known.entry(pid).or_insert_with(|| {
            let files = fs::read_dir(format!("/proc/{pid}/fd"))
                .into_iter()
                .flatten()
                .flatten();
            let mut targets = files.filter_map(|file| fs::read_link(file.path()).ok());
            targets.any(|target| target == Path::new(inode))
        })
    }
}

/// Finds the inode of the socket with these ports. The table's columns are described in the
/// kernel's `Documentation/networking/proc_net_tcp.rst`.
fn inode_in(table: &str, ports: [u16; 2]) -> Option<&str> {
    let [local, remote] = ports.map(|port| format!(":{port:04X}"));
    table.lines().find_map(|line| {
        let mut columns = line.split_whitespace().skip(1);
        let is_it = columns.next()?.ends_with(&local) && columns.next()?.ends_with(&remote);
        // A socket in TIME_WAIT has inode 0.
        columns.nth(6).filter(|inode| is_it && *inode != "0")
    })
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn the_process_that_connected_is_told_from_another() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let _connected = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let caller = Caller::new(listener.accept().unwrap().1, listener.local_addr().unwrap());
        // Other tests open and close sockets, so one reading of the table may miss this one.
        assert!((0..100).any(|_| caller.is(std::process::id())));
        assert!(!caller.is(std::os::unix::process::parent_id()));
    }
}
