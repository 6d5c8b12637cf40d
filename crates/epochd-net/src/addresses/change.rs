//! New addresses for a member, as an operator types them.

use std::collections::BTreeMap;
use std::net::Ipv6Addr;

use epoch_core::NodeId;
use epochd_consensus::Addresses;

use super::{AddressError, all, dialable, parse};

/// A member's new client, peer and admin address.
#[derive(Debug, Clone)]
pub struct AddressChange([NewAddress; 3]);

#[derive(Debug, Clone)]
enum NewAddress {
    Whole(String),
    /// A new host, with the old port.
    Host(String),
}

impl AddressChange {
    /// Parses the three addresses. Each is `host:port`, or a host alone, which keeps the old port.
    pub fn new(client: &str, peer: &str, admin: &str) -> Result<Self, AddressError> {
        let [client, peer, admin] = [client, peer, admin].map(NewAddress::parse);
        Ok(Self([client?, peer?, admin?]))
    }

    /// Returns the new addresses of a member whose addresses were `old`.
    pub fn applied_to(&self, old: &Addresses) -> Result<Addresses, AddressError> {
        let [client, peer, admin] = &self.0;
        let client = client.replacing(&old.client);
        let peer = peer.replacing(&old.peer);
        parse(&client, &peer, &admin.replacing(&old.admin)).map_err(|error| match error {
            AddressError::Repeated if client == peer => AddressError::OnePort(client),
            other => other,
        })
    }
}

impl NewAddress {
    fn parse(text: &str) -> Result<Self, AddressError> {
        let host = text.trim();
        // Refuse an IPv6 address without brackets, because its last group could be meant as a port.
        if host.parse::<Ipv6Addr>().is_err() && dialable(&format!("{host}:1")).is_ok() {
            return Ok(Self::Host(host.to_owned()));
        }
        dialable(text).map(Self::Whole)
    }

    fn replacing(&self, old: &str) -> String {
        match self {
            Self::Whole(address) => address.clone(),
            Self::Host(host) => format!("{host}:{}", old.rsplit(':').next().unwrap_or_default()),
        }
    }
}

/// Checks that no node but `node` has one of the addresses `new`.
pub fn check_free(
    node: NodeId,
    new: &Addresses,
    nodes: &BTreeMap<NodeId, Addresses>,
) -> Result<(), AddressError> {
    for (other, used) in nodes.iter().filter(|(other, _)| **other != node) {
        let is_used = |new: &&String| all(used).iter().any(|used| used.eq_ignore_ascii_case(new));
        if let Some(address) = all(new).into_iter().find(is_used) {
            return Err(AddressError::Taken(address.clone(), *other));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_alone_keeps_the_ports() {
        let old = parse("[::1]:1", "a:2", "a:3").unwrap();
        let change = |text| AddressChange::new(text, text, text)?.applied_to(&old);
        assert_eq!(change(" b ").unwrap().to_string(), "b:1,b:2,b:3");
        assert_eq!(change("[fd00::2]").unwrap().peer, "[fd00::2]:2");
        for (text, advice) in [
            ("b:7600", "the host alone"),
            ("fd00::2", "brackets"),
            ("https://b", "without a scheme"),
            ("10.0.0.256", "host:port"),
            ("", "host:port"),
        ] {
            let refusal = change(text).unwrap_err().to_string();
            assert!(refusal.contains(advice), "{text}: {refusal}");
        }
    }
}
