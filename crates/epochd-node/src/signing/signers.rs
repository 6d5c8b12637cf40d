//! This file determines which keys can really sign certificates.
//!
//! If a node has lost its key, the root key can add a new one for it. The state then looks as it
//! does after an ordinary rotation: the old key seems to sign until the new key is old enough. The
//! old key also seems to sign while its node cannot store a new one. Only the node's own report
//! shows that the old key is lost. Without that report, an operator could retire or remove the last
//! key that really signs.

use epochd_machine::{KeyStatus, SigningKeyInfo};

use crate::node::Node;

impl Node {
    /// Returns a copy of the state's `keys`. If a node has lost a key, the copy marks that key as
    /// only verifying.
    pub fn mark_lost_keys(&self, keys: &[SigningKeyInfo]) -> Vec<SigningKeyInfo> {
        let mut marked = keys.to_vec();
        for key in marked
            .iter_mut()
            .filter(|key| self.is_lost(key, keys) == Some(true))
        {
            key.status = KeyStatus::Verifying;
        }
        marked
    }

    /// Whether removing the keys that `leaves` selects would leave only lost keys, which seem to
    /// sign but cannot. Takes the state's lock.
    pub fn would_leave_only_lost_keys(&self, leaves: impl Fn(&SigningKeyInfo) -> bool) -> bool {
        let keys = self.state.read().signing_keys();
        let signing = keys.iter().filter(|key| key.status == KeyStatus::Signing);
        let (lost, real): (Vec<_>, Vec<_>) =
            signing.partition(|key| self.is_lost(key, &keys) != Some(false));
        !lost.is_empty() && !real.is_empty() && real.into_iter().all(leaves)
    }

    /// Whether a key that should sign has been lost by its node. `None` if only that node can tell,
    /// and it has not reported yet.
    fn is_lost(&self, key: &SigningKeyInfo, all: &[SigningKeyInfo]) -> Option<bool> {
        if key.status != KeyStatus::Signing {
            return Some(false);
        }
        // A node's report that it cannot sign proves a lost key only if a newer key is waiting to
        // take over, or if the node fails to store one. Otherwise the key may simply have begun to
        // sign since that report.
        let report = self.consensus.key_report(key.node);
        let is_successor =
            |next: &SigningKeyInfo| next.node == key.node && next.status == KeyStatus::Aging;
        if all.iter().any(is_successor) {
            return Some(!report?.signs);
        }
        Some(report.is_some_and(|report| report.is_unwritable && !report.signs))
    }
}
