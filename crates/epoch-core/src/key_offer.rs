//! A node's request to add a new signing key to the trust bundle. The new key signs it, which
//! proves possession. One of the node's current keys endorses it, so that nobody else can replace
//! the node's key.

use serde_json::json;

use crate::bundle::{Bundle, BundleError, in_bounds};
use crate::claims::issuer;
use crate::fields::{self, bytes32, number, only_members};
use crate::id::{ClusterId, EPOCH_EXCLUSIVE_MAX, Incarnation, NodeId};
use crate::json;
use crate::jws::{JwsError, SignedText, TextKind};
use crate::keys::{KeyId, VerifyingKey};

/// Why an offer is invalid under a bundle.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OfferError {
    /// A signature does not verify.
    #[error("a signature of the offer: {0}")]
    Jws(#[from] JwsError),
    /// The offer is for another cluster.
    #[error("the key is offered to cluster {found}, not to {expected}; make the offer again")]
    OtherCluster {
        /// The cluster that the offer names.
        found: ClusterId,
        /// The cluster of the bundle.
        expected: ClusterId,
    },
    /// The offer is for another incarnation.
    #[error("the key is offered to incarnation {found}, not to {expected}; make the offer again")]
    OtherIncarnation {
        /// The incarnation that the offer names.
        found: Incarnation,
        /// The incarnation of the bundle.
        expected: Incarnation,
    },
    /// The offered key has not signed, so its possession is unproven.
    #[error("the offered key {kid} has not signed its offer; sign it with that key, too")]
    NotPossessed {
        /// The offered key's id.
        kid: KeyId,
    },
    /// A signer is neither the offered key nor a key of the same node.
    #[error(
        "the offer is signed by the key {kid}, which is not one of node {node}'s keys in the \
         bundle; endorse it with one of those, or with none"
    )]
    UnknownSigner {
        /// The signer's key.
        kid: KeyId,
        /// The node that the offer is for.
        node: NodeId,
    },
}

/// A well-formed offer. [`check`](KeyOffer::check) verifies its signatures.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyOffer {
    text: String,
    cluster: ClusterId,
    incarnation: Incarnation,
    node: NodeId,
    key: VerifyingKey,
}

impl KeyOffer {
    /// Parses a signed text, without verifying its signatures.
    ///
    /// # Errors
    /// The text is not a well-formed offer, or its node id is out of range.
    pub fn parse(text: &str) -> Result<Self, BundleError> {
        let signed = SignedText::parse(TextKind::KeyOffer, text)?;
        let payload = signed.payload()?;
        let map = json::object(&payload).map_err(|error| BundleError::Malformed {
            detail: error.to_string(),
        })?;
        only_members(&map, "the offer", &["iss", "incarnation", "node", "x"])?;
        let node = number(&map, "node")?;
        in_bounds("node", node, 1..=EPOCH_EXCLUSIVE_MAX - 1)?;
        Ok(Self {
            text: text.to_owned(),
            cluster: fields::cluster(&map)?,
            incarnation: fields::uuid(&map, "incarnation")?,
            node,
            key: VerifyingKey::new(bytes32(&map, "x")?),
        })
    }

    /// The payload of an offer, to be signed.
    #[must_use]
    pub fn payload(
        cluster: ClusterId,
        incarnation: Incarnation,
        node: NodeId,
        key: &VerifyingKey,
    ) -> String {
        json!({
            "iss": issuer(cluster),
            "incarnation": incarnation.to_string(),
            "node": node,
            "x": key.to_base64url(),
        })
        .to_string()
    }

    /// The signed text, as it is sent and stored.
    #[must_use]
    pub fn to_text(&self) -> &str {
        &self.text
    }

    /// The node that the offer is for.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// The offered key.
    #[must_use]
    pub fn key(&self) -> &VerifyingKey {
        &self.key
    }

    /// Verifies the offer under the current bundle. Returns whether it is endorsed by a key of the
    /// same node that `trusted` accepts.
    ///
    /// # Errors
    /// The error's variant names the check that failed.
    pub fn check(
        &self,
        current: &Bundle,
        trusted: impl Fn(KeyId) -> bool,
    ) -> Result<bool, OfferError> {
        let terms = current.terms();
        let found = self.cluster;
        let expected = terms.cluster;
        if found != expected {
            return Err(OfferError::OtherCluster { found, expected });
        }
        let found = self.incarnation;
        let expected = terms.incarnation;
        if found != expected {
            return Err(OfferError::OtherIncarnation { found, expected });
        }
        let mut possessed = false;
        let mut endorsed = false;
        for part in SignedText::parse(TextKind::KeyOffer, &self.text)?.parts {
            if part.kid == self.key.id() {
                part.check(&self.key)?;
                possessed = true;
                continue;
            }
            let by = current.find(part.kid).filter(|key| key.node == self.node);
            let by = by.ok_or(OfferError::UnknownSigner {
                kid: part.kid,
                node: self.node,
            })?;
            part.check(&by.key)?;
            endorsed |= trusted(part.kid);
        }
        if !possessed {
            return Err(OfferError::NotPossessed { kid: self.key.id() });
        }
        Ok(endorsed)
    }
}

#[cfg(test)]
mod tests;
