//! Finds out whether an address is on this host, and whether the cluster's members are on this
//! host.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use epoch_core::NodeId;
use epochd_consensus::Member;
use futures::future::join_all;
use tokio::net::lookup_host;

/// The names that Debian and Red Hat give to loopback in `/etc/hosts`.
const LOOPBACK_NAMES: [&str; 6] = [
    "localhost",
    "localhost.localdomain",
    "localhost4",
    "localhost6",
    "ip6-localhost",
    "ip6-loopback",
];

/// Whether `host:port` means loopback on every host.
pub(super) fn says_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_matches(['[', ']', '.']).to_ascii_lowercase();
    match host.parse::<IpAddr>() {
        Ok(ip) => ip.to_canonical().is_loopback(),
        Err(_name) => LOOPBACK_NAMES.contains(&&*host) || host.ends_with(".localhost"),
    }
}

/// Where a cluster's members are, seen from this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Spread {
    /// A quorum is on this host, and no member is known to be elsewhere.
    OneHost,
    /// A quorum is on this host, and some member is elsewhere.
    QuorumHere,
    /// A quorum needs another host.
    SeveralHosts,
    /// A quorum needs members whose names do not resolve, and none is known to be elsewhere.
    Unknown,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Location {
    Here,
    Elsewhere,
    Unresolved,
}

impl Spread {
    /// Resolves the members' peer addresses.
    pub(super) async fn of(members: &BTreeMap<NodeId, Member>) -> Self {
        let locate_all = |voter| {
            let members = members.values().filter(|member| member.voter == voter);
            join_all(members.map(|member| locate(&member.addresses.peer)))
        };
        let (voters, learners) = tokio::join!(locate_all(true), locate_all(false));
        Self::from_locations(&voters, &learners)
    }

    fn from_locations(voters: &[Location], learners: &[Location]) -> Self {
        let here = voters.iter().filter(|voter| **voter == Location::Here);
        let is_quorum_here = here.count() > voters.len() / 2;
        let is_any_elsewhere =
            voters.contains(&Location::Elsewhere) || learners.contains(&Location::Elsewhere);
        match (is_quorum_here, is_any_elsewhere) {
            (true, false) => Self::OneHost,
            (true, true) => Self::QuorumHere,
            (false, true) => Self::SeveralHosts,
            (false, false) => Self::Unknown,
        }
    }
}

async fn locate(address: &str) -> Location {
    let resolved = lookup_host(address).await;
    match resolved.map(|mut sockets| sockets.any(is_here)) {
        Ok(true) => Location::Here,
        Ok(false) => Location::Elsewhere,
        Err(_) => Location::Unresolved,
    }
}

/// Whether `address` belongs to this host, which is the case if the route to it starts at that same
/// address. Connecting a UDP socket looks the route up, and sends nothing. Binding would prove
/// nothing on a host that has `ip_nonlocal_bind` set.
fn is_here(address: SocketAddr) -> bool {
    let ip = address.ip();
    let any: IpAddr = match ip {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let source = || {
        let socket = UdpSocket::bind((any, 0))?;
        socket.connect(address)?;
        socket.local_addr()
    };
    ip.is_loopback() || ip.is_unspecified() || source().is_ok_and(|source| source.ip() == ip)
}

#[cfg(test)]
mod tests {
    use super::Location::{Elsewhere, Here, Unresolved};
    use super::*;

    #[test]
    fn a_cluster_needs_several_hosts_only_if_no_quorum_is_here() {
        let spread = Spread::from_locations;
        assert_eq!(spread(&[Here], &[]), Spread::OneHost);
        assert_eq!(spread(&[Here, Here, Unresolved], &[]), Spread::OneHost);
        assert_eq!(spread(&[Here], &[Elsewhere]), Spread::QuorumHere);
        assert_eq!(spread(&[Here, Here, Elsewhere], &[]), Spread::QuorumHere);
        assert_eq!(spread(&[Here, Elsewhere], &[]), Spread::SeveralHosts);
        assert_eq!(spread(&[Elsewhere], &[Here]), Spread::SeveralHosts);
        assert_eq!(spread(&[Here, Unresolved], &[]), Spread::Unknown);
    }
}
