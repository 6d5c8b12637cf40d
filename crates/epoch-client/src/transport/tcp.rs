//! Opening a TCP connection to a name that may have several addresses.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// How long an address is tried alone, before the next one is tried too (RFC 8305, section 5).
const HEAD_START: Duration = Duration::from_millis(250);

/// Connects to the first address that accepts.
pub(super) async fn connect(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let stream = connect_any(addresses).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Races connections to the addresses. An address that drops packets then delays the others only by
/// `HEAD_START`.
async fn connect_any(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let mut untried = addresses.into_iter();
    let mut trying = JoinSet::new();
    let mut first_error = None;
    loop {
        if let Some(address) = untried.next() {
            trying.spawn(TcpStream::connect(address));
        }
        match timeout(HEAD_START, trying.join_next()).await {
            Ok(Some(ended)) => match ended? {
                Ok(stream) => return Ok(stream),
                Err(error) => first_error = first_error.or(Some(error)),
            },
            Ok(None) => {
                let no_address = || io::Error::other("the name has no address");
                return Err(first_error.unwrap_or_else(no_address));
            }
            Err(_elapsed) => {}
        }
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test]
    async fn the_next_address_is_tried_when_one_drops_packets_or_refuses() {
        let bound = || {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
            (socket.local_addr().unwrap(), socket)
        };
        let (refusing, _not_listening) = bound();
        let (dropping, socket) = bound();
        // Linux drops further connections while the backlog is full.
        let _never_accepts = socket.listen(0).unwrap();
        let _fills_it = TcpStream::connect(dropping).await.unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let accepting = listener.local_addr().unwrap();

        let connecting = connect_any(vec![dropping, refusing, accepting]);
        let stream = timeout(Duration::from_secs(60), connecting).await.unwrap();
        assert_eq!(stream.unwrap().peer_addr().unwrap(), accepting);
        let refused = connect_any(vec![refusing, refusing]).await.unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
    }
}
