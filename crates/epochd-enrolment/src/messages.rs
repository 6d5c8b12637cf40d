//! The requests that `epochctl cluster form` sends to a node, and the node's answers.

use std::collections::BTreeMap;
use std::net::Ipv6Addr;
use std::num::NonZeroU16;
use std::str::FromStr;

use epoch_core::{ClusterId, Incarnation, NodeId, Principal};
use serde::{Deserialize, Serialize};

use crate::HostName;

/// The URL path to which requests are posted, on a node's client port.
pub const PATH: &str = "/enrol";
/// The largest message. A delivery has about 4 KiB, and more with several peer CAs.
pub const BYTES_MAX: usize = 256 << 10;
/// The client, peer and admin ports of a node whose settings name none.
pub const DEFAULT_PORTS: [u16; 3] = [7600, 7610, 7620];

/// A request from `epochctl cluster form` to a node.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Request {
    /// Asks the node to describe itself. It changes nothing.
    Describe(ListedNode),
    /// Asks the node to store a delivery.
    Deliver {
        /// The challenge from the node's latest description, so that a recorded request cannot be
        /// replayed.
        challenge: String,
        /// What to store.
        delivery: Delivery,
    },
}

/// What a node answers.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    /// The answer to [`Request::Describe`].
    Described(Box<Description>),
    /// The delivery is on disk.
    Done,
    /// The challenge is outdated: the node has changed since that description. Nothing was stored.
    Stale,
    /// Why the request cannot be met.
    Refused(String),
}

/// A node as the operator has listed it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ListedNode {
    /// The node's client address, as `host:port`.
    pub client: String,
    /// The node's peer and admin addresses. The default is the same host, at the node's own ports.
    pub others: Option<[String; 2]>,
}

/// The error for a text that is not a valid way to list a node.
#[derive(Debug, thiserror::Error)]
#[error(
    "write a node as HOST or HOST:PORT, with spaces between nodes. Or give one node's three \
     addresses, as in node-a:7600,node-a:7610,node-a:7620"
)]
pub struct ListedNodeError;

impl FromStr for ListedNode {
    type Err = ListedNodeError;

    fn from_str(text: &str) -> Result<Self, ListedNodeError> {
        let [port, ..] = DEFAULT_PORTS;
        let text = epoch_core::trimmed(text).trim_end_matches([',', '/']);
        let text = text.trim_prefix("https://");
        let parts: Vec<_> = text.split(',').map(str::trim).collect();
        let (client, others) = match parts[..] {
            [host] if host.parse::<Ipv6Addr>().is_ok() => (format!("[{host}]:{port}"), None),
            [host] if host.parse::<HostName>().is_ok() => (format!("{host}:{port}"), None),
            [client] => (client.to_owned(), None),
            [client, peer, admin] => (client.to_owned(), Some([peer, admin].map(str::to_owned))),
            _ => return Err(ListedNodeError),
        };
        let all = others.iter().flatten().chain([&client]);
        let ports: Option<Vec<_>> = all.map(|address| port_of(address)).collect();
        match ports.ok_or(ListedNodeError)?[..] {
            // The three addresses have the same port, so the user has listed three nodes with commas
            // between them. Read as one node's addresses, they would form a one-node cluster.
            [peer, admin, client] if peer == client && admin == client => Err(ListedNodeError),
            _ => Ok(Self { client, others }),
        }
    }
}

/// Returns the port, if `address` is one host and a port.
fn port_of(address: &str) -> Option<NonZeroU16> {
    let (host, port) = address.rsplit_once(':')?;
    let is_one_host = host.parse::<HostName>().is_ok() && !host.contains('*');
    let is_clear = !host.contains(':') || host.starts_with('[');
    port.parse().ok().filter(|_| is_one_host && is_clear)
}

/// A node's client, peer and admin addresses, each as `host:port`.
pub type NodeAddresses = [String; 3];

/// What a node says about itself.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Description {
    /// A random value, which is new after each start and each delivery.
    pub challenge: String,
    /// The server certificate in the node's data folder, as PEM. `None` if the node's settings name
    /// another certificate, or if it serves in plaintext.
    pub server_certificate: Option<String>,
    /// A new public key for the next server certificate, as PEM. It is valid as long as
    /// `challenge`.
    pub next_server_key: String,
    /// `None` for a waiting node.
    pub peer: Option<PeerDescription>,
    /// Whether the node belongs to a cluster.
    pub standing: Standing,
}

/// What a member uses for TLS between nodes. All texts are PEM.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PeerDescription {
    /// The node's certificate, with its chain.
    pub chain: String,
    /// The CAs that the node trusts.
    pub cas: Vec<String>,
    /// A new key for the next certificate, which the current key has
    /// [endorsed](crate::TlsKey::endorse). So the ticket alone does not get a member's certificate.
    /// `None` if the node cannot read its current key.
    pub next_key: Option<String>,
}

/// Whether a node has a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Standing {
    /// The node's disk has never belonged to a member.
    Waiting(Candidate),
    /// The node has a bootstrap file.
    Enrolled(Identity),
}

/// Identifies a node and its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The node's cluster.
    pub cluster_id: ClusterId,
    /// The cluster's incarnation. Each restore begins a new one, in which node ids may be used
    /// again.
    pub incarnation: Incarnation,
    /// The node's id.
    pub node: NodeId,
}

/// A waiting node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    /// The addresses that the node would have as a member.
    pub addresses: NodeAddresses,
    /// The node's public keys, which identify its disk.
    pub keys: PublicKeys,
    /// The newest format that the node reads.
    pub format: u8,
}

/// The public halves of the keys that a waiting node has made.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublicKeys {
    /// The key for TLS between nodes, as PEM.
    pub peer: String,
    /// The key that signs epoch certificates, in base64url.
    pub signing: String,
}

/// What a node is to store.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Delivery {
    /// A certificate for the node's current or next server key, with its chain, as PEM.
    ServerCertificate(String),
    /// A certificate for a member's next peer key, with its chain, as PEM.
    PeerCertificate(String),
    /// The CAs that a member trusts from now on, as PEM.
    PeerCas(String),
    /// What turns a waiting node into a member.
    Membership {
        /// The certificate for the node's peer key, as PEM.
        certificate: String,
        /// The CAs of the node's peers, as PEM.
        peer_cas: String,
        /// The data from which the node's bootstrap file is made.
        place: MemberKind,
    },
}

/// How a node becomes a member of its cluster.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum MemberKind {
    /// The node is one of the cluster's first voters, and has this id.
    Founder(NodeId, Founding),
    /// The node joins later, with this join token.
    Joiner(String),
}

/// What a cluster begins with. All of its first voters must get the same values.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Founding {
    /// The first voters.
    pub nodes: BTreeMap<NodeId, NodeAddresses>,
    /// The first trust bundle, signed by the root key.
    pub bundle: String,
    /// The first operator.
    pub operator: Principal,
    /// The SHA-256 of that operator's token, in base64url.
    pub token_hash: String,
    /// The format of the cluster's data.
    pub format: u8,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_deliveries_of_a_released_epochctl_are_read_and_written_unchanged() {
        for text in [
            r#"{"server_certificate":"pem"}"#,
            r#"{"membership":{"certificate":"a","peer_cas":"b","place":{"joiner":"token"}}}"#,
        ] {
            let delivery: Delivery = serde_json::from_str(text).unwrap();
            assert_eq!(serde_json::to_string(&delivery).unwrap(), text);
        }
    }

    #[test]
    fn a_node_is_read_as_people_type_it() {
        for (text, client) in [
            ("node-a", "node-a:7600"),
            ("node-a,", "node-a:7600"),
            (" https://node-a:1/\r", "node-a:1"),
            ("::1", "[::1]:7600"),
            ("[::1]", "[::1]:7600"),
            ("[::1]:2", "[::1]:2"),
            ("a:1, a:2, a:3", "a:1"),
        ] {
            assert_eq!(text.parse::<ListedNode>().unwrap().client, client);
        }
        for text in [
            "",
            "a,b,c",
            "a:1,b:1,c:1",
            "a:1,a:2",
            "a:0",
            "u@a:1",
            "a/b:1",
            "*.a",
        ] {
            assert!(text.parse::<ListedNode>().is_err(), "{text}");
        }
    }
}
