//! Parsing and checking a node's addresses.

mod change;

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::num::NonZeroU16;

use epoch_core::NodeId;
use epochd_consensus::Addresses;

pub use self::change::{AddressChange, check_free};

const IN_BRACKETS: &str = "put an IPv6 address in brackets, as in [::1]:7600";
/// Longest host name, as in DNS.
const HOST_BYTES_MAX: usize = 253;

/// Why a node cannot have an address.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// The address lacks a host or a valid port.
    #[error("{0:?} is not of the form host:port")]
    Malformed(String),
    /// Two of one node's addresses are equal.
    #[error("the client, peer and admin addresses must differ")]
    Repeated,
    /// The address is a wildcard for every interface, but a peer is on another host.
    #[error(
        "other hosts cannot dial {0}: give the node's own name or address. To listen on every \
         interface, start it with --peer-listen {0}"
    )]
    Wildcard(String),
    /// One address was given for several listeners.
    #[error("{0} cannot serve both clients and peers: give the host alone, or CLIENT,PEER,ADMIN")]
    OnePort(String),
    /// Another member has the address.
    #[error(
        "{0} is an address of node {1}: give another one. To swap addresses, name both nodes in one \
         `epochd move`"
    )]
    Taken(String, NodeId),
    /// The address does not name a single host and port.
    #[error("{address:?} cannot be dialled: {advice}")]
    Undialable {
        /// The address, as it was given.
        address: String,
        /// What to write instead.
        advice: &'static str,
    },
}

/// Returns the client, peer and admin addresses, in that order.
pub fn all(addresses: &Addresses) -> [&String; 3] {
    [&addresses.client, &addresses.peer, &addresses.admin]
}

/// Parses the addresses of a new node, as an operator typed them. Each must be dialable, and
/// all must differ.
pub fn parse(client: &str, peer: &str, admin: &str) -> Result<Addresses, AddressError> {
    let addresses = Addresses {
        client: dialable(client)?,
        peer: dialable(peer)?,
        admin: dialable(admin)?,
    };
    check_stored(&addresses)?;
    Ok(addresses)
}

/// Checks the addresses of a bootstrap file. This is laxer than [`parse`]: a stored file may have
/// addresses that can be listened on but not dialled, and its folder must still open.
pub fn check_stored(addresses: &Addresses) -> Result<(), AddressError> {
    let all = all(addresses);
    if let Some(address) = all.iter().find(|address| host_of(address).is_none()) {
        return Err(AddressError::Malformed((*address).clone()));
    }
    if BTreeSet::from(all).len() < all.len() {
        return Err(AddressError::Repeated);
    }
    Ok(())
}

/// Refuses a peer address such as `0.0.0.0:7610` in a cluster on several hosts: each node that
/// dials it would reach itself.
pub fn check_wildcards<'a>(nodes: impl Iterator<Item = &'a Addresses>) -> Result<(), AddressError> {
    let ip = |peer: &str| peer.parse::<SocketAddr>().ok().map(|peer| peer.ip());
    let is_wildcard = |peer: &str| ip(peer).is_some_and(|ip| ip.is_unspecified());
    let is_local = |peer: &str| {
        is_wildcard(peer)
            || ip(peer).is_some_and(|ip| ip.is_loopback())
            || host_of(peer) == Some("localhost")
    };
    let peers: Vec<_> = nodes.map(|node| node.peer.as_str()).collect();
    match peers.iter().find(|peer| is_wildcard(peer)) {
        Some(wildcard) if !peers.iter().all(|peer| is_local(peer)) => {
            Err(AddressError::Wildcard((*wildcard).to_owned()))
        }
        Some(_) | None => Ok(()),
    }
}

fn host_of(address: &str) -> Option<&str> {
    let (host, port) = address.rsplit_once(':')?;
    (!host.is_empty() && port.parse::<NonZeroU16>().is_ok()).then_some(host)
}

/// Trims an address, and checks that it names one host and a port.
pub fn dialable(address: &str) -> Result<String, AddressError> {
    let address = address.trim();
    let is_name = |host: &str| {
        let fits = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
        let is_numeric = host
            .bytes()
            .all(|byte| byte.is_ascii_digit() || byte == b'.');
        host.len() <= HOST_BYTES_MAX
            && host.bytes().all(fits)
            && !is_numeric
            && !host.contains("..")
            && !host.starts_with(['-', '.'])
    };
    let is_one_host =
        |socket: SocketAddr| !socket.ip().is_multicast() && socket.ip() != Ipv4Addr::BROADCAST;
    let advice = match host_of(address) {
        _ if address.contains("://") => "write host:port, without a scheme such as http://",
        _ if address.parse::<Ipv6Addr>().is_ok() => IN_BRACKETS,
        Some(host) if host.parse::<Ipv6Addr>().is_ok() => IN_BRACKETS,
        Some(host)
            if !address.contains('+')
                && (is_name(host) || address.parse().is_ok_and(is_one_host)) =>
        {
            return Ok(address.to_owned());
        }
        Some(_) | None => "write host:port, as in node-a:7600 or 10.0.0.1:7600",
    };
    Err(AddressError::Undialable {
        address: address.to_owned(),
        advice,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_dialable_addresses_are_accepted() {
        for good in ["node-a:1", " db_1.example.org.:1 ", "10.0.0.1:1", "[::1]:1"] {
            assert_eq!(dialable(good).unwrap(), good.trim());
        }
        let assert_refused = |advice, addresses: &[&str]| {
            for address in addresses {
                assert!(
                    dialable(address).unwrap_err().to_string().contains(advice),
                    "{address}"
                );
            }
        };
        assert_refused("brackets", &["::1:7700", "::1:17700"]);
        assert_refused("without a scheme", &["http://a:1"]);
        assert_refused("host:port", &["a", "a:0", "a:+1", "a:1/x"]);
        assert_refused("host:port", &["a b:1", "u@a:1", "-:1", "a\u{1b}:1"]);
        assert_refused(
            "host:port",
            &["10.0.0.256:1", "224.0.0.1:1", "255.255.255.255:1"],
        );
    }

    #[test]
    fn a_wildcard_is_refused_only_where_a_peer_is_on_another_host() {
        let check = |other: &str| {
            let nodes = ["0.0.0.0:2", other].map(|peer| parse("a:1", peer, "a:3").unwrap());
            check_wildcards(nodes.iter())
        };
        for here in ["0.0.0.0:5", "[::1]:5", "localhost:5"] {
            assert_eq!(check(here), Ok(()));
        }
        assert!(
            check("node-b:2")
                .unwrap_err()
                .to_string()
                .contains("--peer-listen")
        );
    }

    #[test]
    fn addresses_that_the_first_release_stored_are_still_accepted() {
        let stored = Addresses {
            admin: "::1:7620".to_owned(),
            ..parse("a:1", "a:2", "a:3").unwrap()
        };
        assert_eq!(check_stored(&stored), Ok(()));
    }
}
