//! A trust bundle: the keys that may sign for a cluster, and until when.

mod payload;
mod terms;

use std::collections::BTreeSet;

pub(crate) use self::terms::in_bounds;
pub use self::terms::{BUNDLE_AGE_S, BUNDLE_LIFETIME_S, BundleRank, BundleTerms};
use crate::fields::FieldError;
use crate::id::{EPOCH_EXCLUSIVE_MAX, NodeId};
use crate::jws::{JwsError, PARTS_MAX};
use crate::keys::{KeyId, VerifyingKey};

/// The most keys that a bundle may have.
pub const BUNDLE_KEYS_MAX: usize = 32;
/// The most nodes that a bundle may have. Each node may sign one part of a signed text.
pub const BUNDLE_NODES_MAX: usize = PARTS_MAX;
/// Longest payload of a bundle, in bytes of JSON.
pub const BUNDLE_BYTES_MAX: usize = 4 * 1024;

/// A node's signing key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BundleKey {
    /// The node's id, from 1.
    pub node: NodeId,
    /// The node's public key.
    pub key: VerifyingKey,
    /// When the node starts to sign with the key, in seconds since 1970. The cluster sets this time
    /// to `max_age` after the key first appears in a bundle. With 0, the node signs at once.
    pub since_s: u64,
}

/// A trust bundle with valid content. [`SignedBundle`](crate::SignedBundle) adds the signatures.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bundle {
    terms: BundleTerms,
    keys: Vec<BundleKey>,
}

impl Bundle {
    /// Creates a bundle, and sorts its keys.
    ///
    /// # Errors
    /// A number is out of bounds; `exp` is not after `iat`; there are no keys, or too many keys or
    /// nodes; or a key is repeated or is the root key.
    pub fn new(terms: BundleTerms, mut keys: Vec<BundleKey>) -> Result<Self, BundleError> {
        terms.check()?;
        if keys.is_empty() || keys.len() > BUNDLE_KEYS_MAX {
            let count = keys.len();
            return Err(BundleError::KeyCount { count });
        }
        let mut kids = BTreeSet::new();
        let mut nodes = BTreeSet::new();
        for BundleKey { node, key, since_s } in &keys {
            in_bounds("keys.node", *node, 1..=EPOCH_EXCLUSIVE_MAX - 1)?;
            in_bounds("keys.since", *since_s, 0..=EPOCH_EXCLUSIVE_MAX - 1)?;
            if *key == terms.root {
                return Err(BundleError::RootAmongKeys);
            }
            if !kids.insert(key.id()) {
                return Err(BundleError::KeyTwice { kid: key.id() });
            }
            nodes.insert(*node);
        }
        if nodes.len() > BUNDLE_NODES_MAX {
            let count = nodes.len();
            return Err(BundleError::TooManyNodes { count });
        }
        keys.sort_by_key(|key| (key.node, key.since_s, *key.key.as_bytes()));
        let bundle = Self { terms, keys };
        let len = bundle.to_json().len();
        if len > BUNDLE_BYTES_MAX {
            return Err(BundleError::TooLarge { len });
        }
        Ok(bundle)
    }

    /// Creates the successor. It has the next sequence number, is valid for one lifetime from
    /// `issued_at_s`, and keeps all other terms.
    ///
    /// # Errors
    /// Fails if `issued_at_s` is before this bundle's own time of issue, or if [`new`](Self::new)
    /// refuses the result.
    pub fn next(&self, issued_at_s: u64, keys: Vec<BundleKey>) -> Result<Self, BundleError> {
        let earliest_s = self.terms.issued_at_s;
        if issued_at_s < earliest_s {
            return Err(BundleError::IssuedBefore {
                issued_at_s,
                earliest_s,
            });
        }
        let terms = BundleTerms {
            sequence: self.terms.sequence.saturating_add(1),
            issued_at_s,
            expires_at_s: issued_at_s.saturating_add(self.terms.lifetime_s),
            ..self.terms.clone()
        };
        Self::new(terms, keys)
    }

    /// Everything in the bundle except its keys.
    #[must_use]
    pub fn terms(&self) -> &BundleTerms {
        &self.terms
    }

    /// The bundle's place in the order of all bundles.
    #[must_use]
    pub fn rank(&self) -> BundleRank {
        BundleRank {
            incarnation: self.terms.incarnation,
            sequence: self.terms.sequence,
        }
    }

    /// The keys, ordered by node, then by `since_s`, then by their bytes.
    #[must_use]
    pub fn keys(&self) -> &[BundleKey] {
        &self.keys
    }

    /// The keys of one node.
    pub fn keys_of(&self, node: NodeId) -> impl Iterator<Item = &BundleKey> {
        self.keys.iter().filter(move |key| key.node == node)
    }

    /// Finds a key and its node by key id.
    #[must_use]
    pub fn find(&self, id: KeyId) -> Option<&BundleKey> {
        self.keys.iter().find(|key| key.key.id() == id)
    }

    /// The nodes that have a key.
    #[must_use]
    pub fn nodes(&self) -> BTreeSet<NodeId> {
        self.keys.iter().map(|key| key.node).collect()
    }

    /// How many different nodes of the bundle own one of these keys.
    #[must_use]
    pub fn nodes_among(&self, keys: impl IntoIterator<Item = KeyId>) -> usize {
        let nodes = keys.into_iter().filter_map(|id| self.find(id));
        nodes.map(|key| key.node).collect::<BTreeSet<_>>().len()
    }

    /// The smallest majority of the bundle's nodes.
    #[must_use]
    pub fn majority(&self) -> usize {
        self.nodes().len() / 2 + 1
    }
}

/// Why a trust bundle is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BundleError {
    /// The text is not a well-formed signed bundle.
    #[error(transparent)]
    Jws(#[from] JwsError),
    /// A JWS header is not in the canonical form. Bundles are stored without their headers, so the
    /// signature over this header could not be verified later.
    #[error(
        "a header of the bundle is not written as {{\"alg\",\"typ\",\"kid\"}} without spaces; \
         sign it with epochd's own tools"
    )]
    HeaderUnusual,
    /// The payload is not strict JSON.
    #[error("the bundle is not a strict JSON object: {detail}; fetch it again")]
    Malformed {
        /// A description of the defect.
        detail: String,
    },
    /// A member is missing, malformed or unknown.
    #[error(transparent)]
    Field(#[from] FieldError),
    /// The payload exceeds [`BUNDLE_BYTES_MAX`].
    #[error("the bundle has {len} bytes; at most {BUNDLE_BYTES_MAX} are accepted; drop old keys")]
    TooLarge {
        /// The actual length, in bytes.
        len: usize,
    },
    /// A number is out of bounds.
    #[error("{claim} of the bundle is {value}; it must be from {min} to {max}")]
    OutOfBounds {
        /// The name of the number that is out of bounds.
        claim: &'static str,
        /// The actual value.
        value: u64,
        /// The lowest allowed.
        min: u64,
        /// The highest allowed.
        max: u64,
    },
    /// `exp` is not after `iat`.
    #[error("exp {expires_at_s} is not after iat {issued_at_s}; choose a longer lifetime")]
    ValidityEmpty {
        /// `iat`, in seconds.
        issued_at_s: u64,
        /// `exp`, in seconds.
        expires_at_s: u64,
    },
    /// `max_age` is not below `lifetime`, so resources might fetch again only after the bundle has
    /// expired.
    #[error("max_age {max_age_s} s is not below lifetime {lifetime_s} s; shorten it")]
    AgeNotBelowLifetime {
        /// `max_age`, in seconds.
        max_age_s: u64,
        /// `lifetime`, in seconds.
        lifetime_s: u64,
    },
    /// There are no keys, or too many.
    #[error("the bundle has {count} keys; it must have 1 to {BUNDLE_KEYS_MAX}; retire old ones")]
    KeyCount {
        /// The actual number.
        count: usize,
    },
    /// The keys belong to too many nodes.
    #[error("the bundle has keys of {count} nodes; at most {BUNDLE_NODES_MAX} are allowed")]
    TooManyNodes {
        /// The actual number.
        count: usize,
    },
    /// A key appears twice.
    #[error("the key {kid} appears twice in the bundle; list each key once")]
    KeyTwice {
        /// The key.
        kid: KeyId,
    },
    /// The root key is listed as a node's key.
    #[error("the root key is listed as a node's key; a node must have a key of its own")]
    RootAmongKeys,
    /// The keys are not in order.
    #[error("the bundle's keys are not ordered by node, since and x; sort them")]
    KeyOrder,
    /// The successor is dated before its predecessor.
    #[error("iat {issued_at_s} is before the last bundle's {earliest_s}; check the clock")]
    IssuedBefore {
        /// `iat`, in seconds.
        issued_at_s: u64,
        /// The last bundle's `iat`, in seconds.
        earliest_s: u64,
    },
}

#[cfg(test)]
mod tests;
