//! One socket for all interfaces.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use tokio::net::{TcpListener, TcpSocket};

/// How many connections the kernel queues until they are accepted. It is large because after a
/// failover, all clients connect at once.
const BACKLOG: u32 = 1_024;

/// Listens on IPv4 and IPv6, or on IPv4 alone if the host has no IPv6.
pub(super) fn on_all_interfaces(port: u16) -> io::Result<TcpListener> {
    match on_both_families(port) {
        // Do not fall back to IPv4 if the port is in use: callers over IPv6 would reach another
        // program.
        Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
            listen(TcpSocket::new_v4()?, (Ipv4Addr::UNSPECIFIED, port).into())
        }
        listening => listening,
    }
}

fn on_both_families(port: u16) -> io::Result<TcpListener> {
    let socket = TcpSocket::new_v6()?;
    // Accept IPv4 on this socket explicitly, because the default depends on the host's
    // `net.ipv6.bindv6only`.
    rustix::net::sockopt::set_ipv6_v6only(&socket, false)?;
    listen(socket, (Ipv6Addr::UNSPECIFIED, port).into())
}

fn listen(socket: TcpSocket, address: SocketAddr) -> io::Result<TcpListener> {
    // A restarted node must not wait for its old connections to leave TIME_WAIT.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}
