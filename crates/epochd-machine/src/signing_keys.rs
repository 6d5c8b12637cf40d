//! This file combines bundles, offers and retired keys to decide which keys sign now, and what the
//! next bundle holds.

use std::collections::BTreeMap;

use epoch_core::{
    BUNDLE_KEYS_MAX, BUNDLE_NODES_MAX, Bundle, BundleKey, KeyId, NodeId, SignedBundle, VerifyingKey,
};

use crate::State;

/// A certificate's lifetime, in seconds. Fencing does not depend on it, and the holder can get a
/// fresh certificate.
pub const CERTIFICATE_LIFE_S: u64 = 12 * 3_600;
/// How long a key stays in the bundle after it stopped signing, in seconds. By then its last
/// certificate has expired, even with clock skew.
pub(crate) const VERIFIES_S: u64 = CERTIFICATE_LIFE_S + 600;
/// The maximum number of keys of one node in a bundle, so that the keys of all nodes fit into one
/// bundle.
pub const KEYS_OF_NODE_MAX: usize = 3;
const _: () = assert!(KEYS_OF_NODE_MAX * BUNDLE_NODES_MAX <= BUNDLE_KEYS_MAX);

/// The stage of a signing key's life.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyStatus {
    /// The key will be in the next bundle.
    Offered,
    /// The key was offered by a node that has lost its keys, or that was not asked for one. Only
    /// the root key can put it into a bundle.
    Unendorsed,
    /// The key is in the bundle, but does not sign yet, because verifiers may not know it.
    Aging,
    /// The node signs with the key.
    Signing,
    /// The key has stopped signing, but its certificates may still be valid.
    Verifying,
    /// The key will not be in the next bundle.
    Retiring,
}

/// A signing key and its status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SigningKeyInfo {
    /// The key's node.
    pub node: NodeId,
    /// The key.
    pub key: VerifyingKey,
    /// When the key starts signing, in seconds since 1970. It is 0 for a key that has always
    /// signed, or that is in no bundle.
    pub since_s: u64,
    /// The key's status.
    pub status: KeyStatus,
}

/// Why a node that signs cannot be removed yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeNeeded {
    /// No other node signs certificates now.
    ToSign {
        /// The time at which another node's key starts signing, in seconds since 1970. `None` if
        /// there is no such key.
        until_s: Option<u64>,
    },
    /// The other nodes are too few to sign the next bundle, because the majority is counted over
    /// all nodes in the bundle, including removed ones.
    ToRenew {
        /// The removed nodes' keys. Retiring them lowers the number of signatures that a majority
        /// needs.
        retire: Vec<KeyId>,
    },
    /// The other nodes are too few to sign the bundle that is due now, which drops retired keys.
    ToDropRetired,
}

/// What the nodes can sign.
#[derive(Debug, Default)]
struct CanSign {
    certificates: bool,
    next_bundle: bool,
}

impl State {
    /// Returns all signing keys, by node: those of the newest bundle, then those that are offered.
    #[must_use]
    pub fn signing_keys(&self) -> Vec<SigningKeyInfo> {
        let Some(current) = self.bundle() else {
            return Vec::new();
        };
        let now_s = self.now_ms / 1_000;
        let signing = self.signing(current.bundle(), now_s);
        let in_bundle = current.bundle().keys().iter().map(|key| {
            let kid = key.key.id();
            let status = match signing.get(&key.node) {
                _ if self.is_retired(kid) => KeyStatus::Retiring,
                _ if self.signs_no_more(kid) => KeyStatus::Verifying,
                _ if key.since_s > now_s => KeyStatus::Aging,
                Some(newest) if newest.key.id() == kid => KeyStatus::Signing,
                Some(_) | None => KeyStatus::Verifying,
            };
            SigningKeyInfo {
                node: key.node,
                key: key.key.clone(),
                since_s: key.since_s,
                status,
            }
        });
        let offered = self.rows.offers.values().map(|offer| SigningKeyInfo {
            node: offer.node,
            key: offer.key.clone(),
            since_s: 0,
            status: match offer.endorsed {
                true => KeyStatus::Offered,
                false => KeyStatus::Unendorsed,
            },
        });
        in_bundle.chain(offered).collect()
    }

    /// Returns the next bundle if one is due at `now_s`, in seconds since 1970. One is due if its
    /// keys would differ, or if a third of the newest bundle's lifetime is over. Every node
    /// computes the same bundle.
    #[must_use]
    pub fn due_bundle(&self, now_s: u64) -> Option<Bundle> {
        let current = self.bundle()?.bundle();
        let keys = self.next_keys(current, now_s);
        let terms = current.terms();
        let same = keys.iter().eq(current.keys());
        // Use this bundle's actual lifetime, because a root-signed bundle may have a shorter one
        // than its successors.
        let life_s = terms.expires_at_s.saturating_sub(terms.issued_at_s);
        let old = now_s >= terms.issued_at_s.saturating_add(life_s / 3);
        if same && !old {
            return None;
        }
        // `next` fails if the time is before the current bundle's, or if there are no keys.
        current.next(now_s, keys).ok()
    }

    /// Returns the next time at which a key changes its status, in milliseconds since 1970. At that
    /// time a key either becomes old enough to sign, or must leave the bundle because its node was
    /// removed.
    #[must_use]
    pub fn next_key_ms(&self) -> Option<u64> {
        let keys = self.bundle()?.bundle().keys().iter();
        let from = keys.map(|key| key.since_s.saturating_mul(1_000));
        let until = self.rows.retired.values().map(|retired| retired.time_ms);
        from.chain(until).filter(|at_ms| *at_ms > self.now_ms).min()
    }

    fn next_keys(&self, current: &Bundle, now_s: u64) -> Vec<BundleKey> {
        // The key bytes break ties, as in the bundle's own order.
        let order = |key: &BundleKey| (key.since_s, *key.key.as_bytes());
        let newer = |key: &BundleKey| {
            let later = current
                .keys_of(key.node)
                .filter(|other| order(other) > order(key) && !self.is_retired(other.key.id()));
            later.map(|other| other.since_s).min()
        };
        let verifies = |key: &&BundleKey| {
            newer(key).is_none_or(|since_s| now_s < since_s.saturating_add(VERIFIES_S))
        };
        let kept = current.keys().iter().filter(verifies);
        let kept = kept.filter(|key| !self.is_retired(key.key.id())).cloned();
        let new = self.rows.offers.values().filter(|offer| offer.endorsed);
        let new = new.map(|offer| BundleKey {
            node: offer.node,
            key: offer.key.clone(),
            since_s: now_s.saturating_add(current.terms().max_age_s),
        });
        // Leave offers beyond the limit for a later bundle. With too many keys, the next bundle
        // would be invalid, and so retired keys would stay in use.
        let mut keys: Vec<_> = kept.chain(new).take(BUNDLE_KEYS_MAX).collect();
        keys.sort_by(|a, b| {
            let order = |key: &BundleKey| (key.node, key.since_s, *key.key.as_bytes());
            order(a).cmp(&order(b))
        });
        keys
    }

    /// Each node's signing key. Once a key has started signing, its node erases its older keys. So
    /// if that key is retired later, no older key takes over.
    fn signing<'b>(&self, bundle: &'b Bundle, now_s: u64) -> BTreeMap<NodeId, &'b BundleKey> {
        let newest = self.newest_begun(now_s);
        let keys = bundle.keys().iter();
        let sign = keys.filter(|key| {
            newest.get(&key.node) == Some(&(key.since_s, *key.key.as_bytes()))
                && !self.signs_no_more(key.key.id())
                && !self.has_lost_keys(key.node)
        });
        sign.map(|key| (key.node, key)).collect()
    }

    /// Returns each node's newest key that has begun to sign. A key counts only if a bundle of the
    /// chain listed it at or after its start time.
    fn newest_begun(&self, now_s: u64) -> BTreeMap<NodeId, (u64, [u8; 32])> {
        let mut newest = BTreeMap::new();
        let mut chain = self.bundles_after(0).map(SignedBundle::bundle).peekable();
        while let Some(bundle) = chain.next() {
            let until_s = chain.peek().map_or(now_s, |next| next.terms().issued_at_s);
            for key in bundle.keys().iter().filter(|key| key.since_s <= until_s) {
                let begun = (key.since_s, *key.key.as_bytes());
                let known = newest.entry(key.node).or_insert(begun);
                *known = begun.max(*known);
            }
        }
        newest
    }

    /// Whether, without this key, some node could still sign certificates now, and a majority could
    /// still sign the next bundle.
    pub(crate) fn is_dispensable(&self, kid: KeyId) -> bool {
        let without = self.signing_without(|key| key.key.id() == kid);
        without.certificates && without.next_bundle
    }

    /// Whether a majority of the newest bundle's nodes can still sign the next one. If too many
    /// were removed in a short time, only the root key can.
    #[must_use]
    pub fn can_renew_bundle(&self) -> bool {
        self.signing_without(|_key| false).next_bundle
    }

    /// Returns why the cluster still needs this node for signing, so that it cannot be removed yet.
    /// Returns `None` if the node is not needed. If the other nodes cannot sign the next bundle,
    /// and neither waiting nor retiring old keys would help, the result is `None` too.
    #[must_use]
    pub fn needed_of(&self, node: NodeId) -> Option<NodeNeeded> {
        let with = self.signing_without(|_key| false);
        let without = self.signing_without(|key| key.node == node);
        let keys = self.bundle()?.bundle().keys().iter();
        if with.certificates && !without.certificates {
            let now_s = self.now_ms / 1_000;
            let young = keys.filter(|key| key.node != node && key.since_s > now_s);
            let young = young.filter(|key| !self.signs_no_more(key.key.id()));
            let until_s = young.map(|key| key.since_s).min();
            return Some(NodeNeeded::ToSign { until_s });
        }
        if with.next_bundle && !without.next_bundle {
            if keys.clone().any(|key| self.is_retired(key.key.id())) {
                return Some(NodeNeeded::ToDropRetired);
            }
            let of_removed = keys.filter(|key| self.is_removed(key.node));
            let retire: Vec<_> = of_removed.map(|key| key.key.id()).collect();
            return (!retire.is_empty()).then_some(NodeNeeded::ToRenew { retire });
        }
        None
    }

    /// Returns what the nodes could sign now without the keys that `left_out` selects.
    fn signing_without(&self, left_out: impl Fn(&BundleKey) -> bool) -> CanSign {
        let Some(current) = self.bundle().map(SignedBundle::bundle) else {
            return CanSign::default();
        };
        let now_s = self.now_ms / 1_000;
        let mut signing = self.signing(current, now_s);
        signing.retain(|_, key| !left_out(key));
        let young = current.keys().iter();
        let young = young.filter(|key| key.since_s > now_s && !self.has_lost_keys(key.node));
        let young = young.filter(|young| !left_out(young));
        let young = young.map(|key| key.key.id());
        let young = young.filter(|young| !self.signs_no_more(*young));
        let vote = signing.values().map(|key| key.key.id()).chain(young);
        CanSign {
            certificates: !signing.is_empty(),
            next_bundle: current.nodes_among(vote) >= current.majority(),
        }
    }
}
