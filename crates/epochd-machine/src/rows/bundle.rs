//! The chain of trust bundles, keyed by sequence number. It starts at the latest bundle that the
//! root key signed.

use std::collections::BTreeSet;
use std::sync::Arc;

use epoch_core::{KeyId, NodeId, Pin, SignedBundle};

use crate::{
    DecodeError, LoadError, Loader, RowHasher, RowKind, State, Stored, field, invalid, keyed_row,
    proto, required, stored_value,
};

/// The maximum number of bundles in the chain: enough for ten years.
pub const BUNDLES_MAX: usize = if cfg!(test) { 8 } else { 1_024 };

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BundleRow(pub(crate) Arc<SignedBundle>);

impl Stored<proto::BundleRow> for Arc<SignedBundle> {
    fn store(&self) -> proto::BundleRow {
        let signature = |(kid, signature): &(KeyId, [u8; 64])| proto::BundleSignature {
            kid: kid.store(),
            signature: signature.store(),
        };
        proto::BundleRow {
            payload: self.payload().to_owned(),
            signatures: self.signatures().iter().map(signature).collect(),
        }
    }

    /// Parses a stored bundle. Its signatures are verified when the bundle is applied, not here.
    fn parse_stored(row: proto::BundleRow) -> Result<Self, DecodeError> {
        let signature = |one: proto::BundleSignature| Ok((field!(one.kid), field!(one.signature)));
        let signatures: Result<_, DecodeError> =
            row.signatures.into_iter().map(signature).collect();
        SignedBundle::from_parts(row.payload, signatures?)
            .map(Arc::new)
            .map_err(invalid)
    }
}

stored_value!(Arc<SignedBundle> as Option<proto::BundleRow>, |bundle| Some(bundle.store()), |row| required(row).and_then(Self::parse_stored));
stored_value!(BundleRow as proto::BundleRow, |row| row.0.store(), |row| {
    Stored::parse_stored(row).map(Self)
});

impl RowKind for BundleRow {
    keyed_row!(BundleRow, |row| -> u64 { row.0.bundle().terms().sequence });
    type Index = ();
    const SURVIVES_RESTORE: bool = false;

    fn key_bytes(sequence: &u64) -> Vec<u8> {
        [&[6, 5][..], &sequence.to_be_bytes()].concat()
    }

    fn hash(&self, _sequence: &u64, hasher: &mut RowHasher) {
        hasher.bytes(&[4, 5]).text(self.0.payload());
        hasher.length(self.0.signatures().len());
        for (kid, signature) in self.0.signatures() {
            hasher.bytes(kid.as_bytes()).bytes(signature);
        }
    }

    fn load(self, sequence: u64, loader: &mut Loader) -> Result<(), LoadError> {
        let bundles = &mut loader.state.rows.bundles;
        LoadError::unless(bundles.len() < BUNDLES_MAX, "too many trust bundles")?;
        bundles.put_new(sequence, self)
    }

    fn check(state: &State) -> Result<(), LoadError> {
        let Some(Pin { cluster, root }) = state.pin() else {
            return Ok(());
        };
        let mut previous = None;
        for (sequence, Self(bundle)) in state.rows.bundles.iter() {
            let terms = bundle.bundle().terms();
            let is_own = (terms.cluster, terms.incarnation, &terms.root)
                == (cluster, state.incarnation, &root);
            LoadError::unless(is_own, "a bundle of another cluster, incarnation or root")?;
            // The first bundle, and no other, is signed by the root key.
            let follows = previous.is_none_or(|previous| previous == sequence - 1);
            let fits = follows && bundle.names_signer(root.id()) == previous.is_none();
            LoadError::unless(fits, "the bundles are not a chain from the root key")?;
            previous = Some(*sequence);
        }
        Ok(())
    }
}

impl State {
    /// The newest bundle. `None` until the first is applied.
    #[must_use]
    pub fn bundle(&self) -> Option<&SignedBundle> {
        self.rows.bundles.last().map(|(_, row)| &*row.0)
    }

    /// The bundles above a sequence number, oldest first.
    pub fn bundles_after(&self, sequence: u64) -> impl Iterator<Item = &SignedBundle> {
        self.rows
            .bundles
            .iter_from(move |other| *other > sequence)
            .map(|(_, row)| &*row.0)
    }

    pub(crate) fn add_bundle(&mut self, bundle: &Arc<SignedBundle>) {
        let sequence = bundle.bundle().terms().sequence;
        self.rows
            .bundles
            .put(sequence, BundleRow(Arc::clone(bundle)));
    }

    /// Returns the nodes that have a key in the newest bundle.
    pub(crate) fn bundle_nodes(&self) -> BTreeSet<NodeId> {
        self.bundle()
            .map(|current| current.bundle().nodes())
            .unwrap_or_default()
    }

    /// Returns the cluster's id and its root key. Statements are verified against them.
    pub(crate) fn pin(&self) -> Option<Pin> {
        let cluster = self.cluster_id;
        let root = self.bundle()?.bundle().terms().root.clone();
        Some(Pin { cluster, root })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::AnyRow;
    use crate::tests::golden::{ROOT, assert_fits, assert_invalid, assert_row, bundle};

    pub(crate) fn sample() -> AnyRow {
        AnyRow::Bundle(1, BundleRow(bundle(1, &[ROOT])))
    }

    #[test]
    fn the_stored_form_never_changes() {
        assert_row(
            &sample(),
            "sha256:6b7bdcec2a8db9610dc865e96dac1c6b8332c14d9c1b3086b91ae3f4b70aad29",
            "06050000000000000001",
            "46447e3b07f83cac66a77ebd127af06a",
        );
    }

    #[test]
    fn a_malformed_bundle_is_refused() {
        let changes: [fn(&mut proto::BundleRow); 5] = [
            |row| row.payload = "{}".to_owned(),
            |row| row.signatures.clear(),
            |row| row.signatures.push(row.signatures[0].clone()),
            |row| row.signatures[0].kid.truncate(31),
            |row| row.signatures[0].signature.truncate(63),
        ];
        assert_invalid::<BundleRow, _>(changes.map(|change| {
            let mut row = bundle(1, &[ROOT]).store();
            change(&mut row);
            row
        }));
    }

    #[test]
    fn the_largest_bundle_fits_a_row() {
        let mut payload = bundle(1, &[ROOT]).payload().to_owned();
        payload.insert_str(1, &" ".repeat(epoch_core::BUNDLE_BYTES_MAX - payload.len()));
        let signers = (0..).take(epoch_core::PARTS_MAX);
        let signatures = signers.map(|byte| (KeyId::from_bytes([byte; 32]), [255; 64]));
        let largest = SignedBundle::from_parts(payload, signatures.collect()).unwrap();
        assert_fits(&AnyRow::Bundle(1, BundleRow(Arc::new(largest))));
    }
}
