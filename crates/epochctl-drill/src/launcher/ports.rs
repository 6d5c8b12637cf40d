//! Finds free loopback ports, and claims them for as long as a cluster lives.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};

use anyhow::{Context as _, Result};

/// The lowest port tried: above the ports of well-known services, and above the defaults of
/// epochd, where a developer's own cluster may run.
const FIRST: u16 = 10_100;
const _: () = assert!(
    FIRST > 10_080,
    "browsers and `fetch` refuse the Fetch Standard's bad ports, of which 10080 is the highest"
);
/// The highest port tried. It is below the ports that the kernel gives to outgoing connections,
/// because such a connection could otherwise take the port of a node that is down.
const LAST: u16 = 31_900;
/// Ports in one block: three listeners for each of up to five nodes, rounded up.
const BLOCK: u16 = 20;
/// Blocks tried before giving up.
const TRIES: u16 = 200;

/// A block of ports that no other drill or test uses. The claim ends when this is dropped.
#[derive(Debug)]
pub struct Ports {
    first: u16,
    /// Claims the block by binding its last port for UDP. Unlike a lock file, this claim works
    /// across users and values of `TMPDIR`.
    _claim: UdpSocket,
}

impl Ports {
    /// Claims a block in which every port is free.
    pub fn claim() -> Result<Self> {
        let blocks = (LAST - FIRST) / BLOCK;
        let start = fastrand::u16(0..blocks);
        (0..TRIES)
            .find_map(|offset| Self::claim_at(FIRST + (start + offset) % blocks * BLOCK))
            .with_context(|| format!("no block of {BLOCK} free ports between {FIRST} and {LAST}"))
    }

    fn claim_at(first: u16) -> Option<Self> {
        let _claim = UdpSocket::bind((Ipv4Addr::LOCALHOST, first + BLOCK - 1)).ok()?;
        all_free(first).then_some(Self { first, _claim })
    }

    /// Returns the first node's client port. The client port of node n is this port plus n - 1.
    pub fn client(&self) -> u16 {
        self.first
    }

    /// The first node's peer port.
    pub fn peer(&self) -> u16 {
        self.first + 5
    }

    /// The first node's admin port.
    pub fn admin(&self) -> u16 {
        self.first + 10
    }

    /// These ports as arguments of `epochd init` and `epochd dev`.
    pub fn arguments(&self) -> [String; 3] {
        [
            format!("--client-port={}", self.client()),
            format!("--peer-port={}", self.peer()),
            format!("--admin-port={}", self.admin()),
        ]
    }
}

fn all_free(first: u16) -> bool {
    (first..first + BLOCK).all(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_stays_claimed_while_nothing_listens() {
        let ports = Ports::claim().unwrap();
        assert!(Ports::claim_at(ports.first).is_none());
    }
}
