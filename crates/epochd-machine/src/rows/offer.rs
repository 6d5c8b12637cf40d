//! Signing keys that nodes have offered for the next trust bundle, one for each node.

use epoch_core::{
    BUNDLE_NODES_MAX, EPOCH_EXCLUSIVE_MAX, KeyId, NodeId, SignedBundle, VerifyingKey,
};

use crate::{
    LoadError, Loader, RowHasher, RowKind, State, Stored, keyed_row, stored_struct, stored_value,
};

/// The maximum number of offers. It allows one for each node of a bundle, plus one for each new
/// node that is likely to be added at the same time.
pub const OFFERS_MAX: usize = if cfg!(test) { 12 } else { 32 };
const _: () = assert!(OFFERS_MAX > BUNDLE_NODES_MAX);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct OfferRow {
    pub(crate) node: NodeId,
    pub(crate) key: VerifyingKey,
    /// Whether the offer may enter the next bundle: either a rotation was requested and the node's
    /// current key signed the offer, or an operator admitted the node. Otherwise only the root key
    /// can put the key into a bundle.
    pub(crate) endorsed: bool,
}

stored_value!(
    VerifyingKey as Vec<u8>,
    |key| key.as_bytes().to_vec(),
    |bytes| Stored::parse_stored(bytes).map(Self::new)
);
stored_struct!(OfferRow as OfferRow { node, key as public_key, endorsed });

impl RowKind for OfferRow {
    keyed_row!(OfferRow, |row| -> NodeId { row.node });
    type Index = ();
    const SURVIVES_RESTORE: bool = false;

    fn key_bytes(node: &NodeId) -> Vec<u8> {
        [&[6, 6][..], &node.to_be_bytes()].concat()
    }

    fn hash(&self, node: &NodeId, hasher: &mut RowHasher) {
        hasher.bytes(&[4, 6]).u64(*node);
        hasher.bytes(self.key.as_bytes()).flag(self.endorsed);
    }

    fn load(self, node: NodeId, loader: &mut Loader) -> Result<(), LoadError> {
        let offers = &mut loader.state.rows.offers;
        LoadError::unless(offers.len() < OFFERS_MAX, "too many offered keys")?;
        if offers.values().any(|other| other.key == self.key) {
            return Err(LoadError::duplicate(&self.key));
        }
        offers.put_new(node, self)
    }

    fn check(state: &State) -> Result<(), LoadError> {
        let is_valid = |offer: &Self| {
            let kid = offer.key.id();
            let current = state.bundle().map(SignedBundle::bundle);
            current.is_some_and(|bundle| {
                bundle.find(kid).is_none() && offer.key != bundle.terms().root
            }) && (1..EPOCH_EXCLUSIVE_MAX).contains(&offer.node)
                && !state.is_retired(kid)
                && !(offer.endorsed && state.is_rotation_wanted(offer.node))
        };
        LoadError::unless(
            state.rows.offers.values().all(is_valid),
            "a key that nobody may offer",
        )
    }
}

impl State {
    /// Returns the key that a node has offered and that is in no bundle yet.
    #[must_use]
    pub fn offered(&self, node: NodeId) -> Option<KeyId> {
        self.rows.offers.get(&node).map(|offer| offer.key.id())
    }

    /// Whether a node has lost its private keys for the current bundle. This is inferred from an
    /// unendorsed offer: a node that is in the bundle makes such an offer only when it has lost its
    /// keys.
    #[must_use]
    pub fn has_lost_keys(&self, node: NodeId) -> bool {
        self.rows
            .offers
            .get(&node)
            .is_some_and(|offer| !offer.endorsed)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::AnyRow;
    use crate::tests::golden::{assert_row, verifying};

    pub(crate) fn sample() -> AnyRow {
        let node = 1;
        let key = verifying(11);
        let endorsed = true;
        AnyRow::Offer(
            node,
            OfferRow {
                node,
                key,
                endorsed,
            },
        )
    }

    #[test]
    fn the_stored_form_never_changes() {
        assert_row(
            &sample(),
            "5a260801122066be7e332c7a453332bd9d0a7f7db055f5c5ef1a06ada66d98b39fb6810c473a1801",
            "06060000000000000001",
            "a9dea24bbcae415ee69cfda59e020b20",
        );
    }
}
