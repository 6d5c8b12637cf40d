//! Detects that the virtual machine was rolled back or cloned: the hypervisor then changes its
//! generation id. Linux 6.8 reports that in a uevent. Later releases do not, but distribution
//! kernels may.

use std::io::{Error, Result};

use epochd_consensus::Consensus;
use rustix::fd::OwnedFd;
use rustix::net::netlink::{KOBJECT_UEVENT, SocketAddrNetlink};
use rustix::net::{AddressFamily, RecvFlags, SocketFlags, SocketType, bind, recvfrom, socket_with};
use tokio::io::Interest;
use tokio::net::UnixDatagram;

/// The netlink group of the kernel's own messages, as opposed to udev's.
const FROM_KERNEL: u32 = 1;
/// The largest uevent that Linux writes.
const UEVENT_BYTES_MAX: usize = 8 << 10;

/// Each time the VM's generation id changes, restarts the node's quiet second: a period in which
/// the node takes no part in Raft. This function never returns, even if uevents are unavailable.
pub(crate) async fn run(consensus: Consensus) {
    let Err(error) = listen(&consensus).await;
    tracing::info!(%error, "no uevents: only a clock jump can reveal a rollback of this VM");
    std::future::pending::<()>().await;
}

async fn listen(consensus: &Consensus) -> Result<!> {
    // The socket is really a netlink socket. `UnixDatagram` is only used to wait until it is
    // readable.
    let socket = UnixDatagram::from_std(open()?.into())?;
    let mut buffer = vec![0; UEVENT_BYTES_MAX];
    loop {
        let changed = socket.async_io(Interest::READABLE, || read_uevent(&socket, &mut buffer));
        match changed.await {
            Ok(true) => {
                tracing::warn!(
                    "the generation id of this virtual machine has changed: it was rolled back or \
                     cloned, so this node pauses for a second"
                );
                consensus.restart_quiet_second();
            }
            Ok(false) => {}
            // The socket overflowed and uevents were lost. Assume that the generation id has not
            // changed. Otherwise a host on which this happens often would keep its node in the
            // quiet second forever.
            Err(error) if error.raw_os_error() == Some(NO_BUFFERS) => {}
            Err(error) => return Err(error),
        }
    }
}

const NO_BUFFERS: i32 = rustix::io::Errno::NOBUFS.raw_os_error();

fn open() -> Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let family = AddressFamily::NETLINK;
    let kind = SocketType::DGRAM;
    let socket = socket_with(family, kind, flags, Some(KOBJECT_UEVENT))?;
    bind(&socket, &SocketAddrNetlink::new(0, FROM_KERNEL))?;
    Ok(socket)
}

/// Reads the next uevent, and returns whether it reports a change.
fn read_uevent(socket: &UnixDatagram, buffer: &mut [u8]) -> Result<bool> {
    let (message, _, from) = recvfrom(socket, &mut *buffer, RecvFlags::empty())?;
    let from = from.and_then(|from| SocketAddrNetlink::try_from(from).ok());
    let from = from.ok_or_else(|| Error::other("a uevent without a sender"))?;
    let fields = buffer.get(..message).unwrap_or_default();
    Ok(from.pid() == 0 && is_change(fields))
}

/// Whether a uevent reports a new generation id. A uevent is `ACTION@path`, then `KEY=VALUE` pairs,
/// each ended by a zero byte.
fn is_change(uevent: &[u8]) -> bool {
    let mut fields = uevent.split(|byte| *byte == 0);
    fields.any(|one| one == b"NEW_VMGENID=1")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_generation_id_counts_as_a_change() {
        let change = b"change@/devices/x\0ACTION=change\0NEW_VMGENID=1\0SEQNUM=9\0";
        assert!(is_change(change));
        for other in [
            &b""[..],
            b"change@/devices/x\0ACTION=change\0SEQNUM=9\0",
            b"NEW_VMGENID=10\0",
            b"X_NEW_VMGENID=1\0",
        ] {
            assert!(!is_change(other));
        }
    }
}
