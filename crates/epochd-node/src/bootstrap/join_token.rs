//! The join token, from which a new member's bootstrap file is made.
//!
//! The token is JSON in base64url. The peer CAs are an extra entry of `nodes`, under the new node's
//! id, before that node's real entry. Version 0.2.0 writes and reads them there, and refuses any
//! other field.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use epoch_core::{ClusterId, Incarnation, NodeId};
use epochd_consensus::Addresses;
use epochd_net::tls::PeerTrust;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

const PREFIX: &str = "epochd-join-";
/// The value of `client` that marks the entry with the peer CAs. It has no port, so it cannot be
/// mistaken for an address.
const TRUST_MARK: &str = "peer-cas";

/// What a new member needs to know of its cluster. The token is not a secret: a node is admitted by
/// a certificate of the peer CA, and then by an operator who promotes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// The cluster to join.
    pub cluster_id: ClusterId,
    /// The cluster's incarnation. Each restore begins a new one.
    pub incarnation: Incarnation,
    /// The new member's id.
    pub node: NodeId,
    /// All members, the new one included.
    pub nodes: BTreeMap<NodeId, Addresses>,
    /// The leader's peer CAs. `None` only in the simulation, which has no TLS.
    pub peer_trust: Option<PeerTrust>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Encoded<Nodes> {
    cluster_id: ClusterId,
    incarnation: Incarnation,
    node: NodeId,
    nodes: Nodes,
}

impl JoinToken {
    /// Encodes the token as text without spaces.
    pub fn to_text(&self) -> String {
        let trust = self
            .peer_trust
            .iter()
            .map(|trust| (self.node, trust_to_entry(trust)));
        let encoded = Encoded {
            cluster_id: self.cluster_id,
            incarnation: self.incarnation,
            node: self.node,
            nodes: Entries(trust.chain(self.nodes.clone()).collect()),
        };
        // Serialising strings and numbers cannot fail. If it did, the empty fallback would be
        // refused by `parse`.
        let json = serde_json::to_vec(&encoded).unwrap_or_default();
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(json))
    }

    /// The inverse of [`to_text`](Self::to_text). Ignores white space around it.
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        let wrong = "the join token is incomplete: copy all of what `epochctl member add` printed";
        let encoded = text.trim().strip_prefix(PREFIX).context(wrong)?;
        let json = URL_SAFE_NO_PAD.decode(encoded).context(wrong)?;
        let encoded: Encoded<Entries> = serde_json::from_slice(&json).context(wrong)?;
        let entries = encoded.nodes.0.into_iter();
        let (trust, nodes): (BTreeMap<_, _>, _) =
            entries.partition(|(_, entry)| entry.client == TRUST_MARK);
        Ok(Self {
            cluster_id: encoded.cluster_id,
            incarnation: encoded.incarnation,
            node: encoded.node,
            nodes,
            peer_trust: trust.get(&encoded.node).map(trust_of_entry),
        })
    }
}

fn trust_to_entry(trust: &PeerTrust) -> Addresses {
    let joined = |cas: &BTreeSet<String>| cas.iter().cloned().collect::<Vec<_>>().join(" ");
    Addresses {
        client: TRUST_MARK.to_owned(),
        peer: joined(&trust.trusted),
        admin: joined(&trust.own),
    }
}

fn trust_of_entry(entry: &Addresses) -> PeerTrust {
    let split = |cas: &str| cas.split_whitespace().map(str::to_owned).collect();
    PeerTrust {
        trusted: split(&entry.peer),
        own: split(&entry.admin),
    }
}

/// A JSON object whose keys may repeat.
struct Entries(Vec<(NodeId, Addresses)>);

impl Serialize for Entries {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_map(self.0.iter().map(|(id, entry)| (id, entry)))
    }
}

impl<'de> Deserialize<'de> for Entries {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_map(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Entries {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("addresses by node id")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(entry) = map.next_entry()? {
            self.0.push(entry);
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    fn token() -> JoinToken {
        JoinToken {
            cluster_id: ClusterId(Uuid::from_u128(1)),
            incarnation: Incarnation(Uuid::from_u128(2)),
            node: 4,
            nodes: [1, 4].map(|id| (id, Addresses::default())).into(),
            peer_trust: Some(PeerTrust {
                trusted: ["old", "new"].map(str::to_owned).into(),
                own: ["old".to_owned()].into(),
            }),
        }
    }

    #[test]
    fn a_join_token_round_trips_and_a_partial_one_is_refused() {
        let text = token().to_text();
        assert_eq!(JoinToken::parse(&format!(" {text}\n")).unwrap(), token());
        for bad in ["", "x", PREFIX, &text[..text.len() - 4]] {
            let refused = JoinToken::parse(bad).unwrap_err().to_string();
            assert!(refused.contains("incomplete"), "{refused}");
        }
    }
}
