//! The Merkle tree of RFC 6962, section 2.1.
//!
//! Invariant: an [`Edge`] has one hash for each set bit of its size. Six leaves (binary 110) have
//! the root of leaves 0 to 3, and that of leaves 4 and 5. Appending is then like adding 1: each
//! carry joins two subtrees. With another number of hashes it would join the wrong ones, so
//! [`Edge::new`] refuses that.
//!
//! A leaf is hashed after the byte 0, and an inner node after the byte 1. Otherwise a leaf could
//! pass for a subtree, and two different logs could have one root.

use std::fmt;

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// A node of the tree. It is shown in base64.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hash(pub [u8; 32]);

impl Hash {
    pub(crate) fn of(bytes: &[u8]) -> Self {
        let mut hash = [0; 32];
        hash.copy_from_slice(digest(&SHA256, bytes).as_ref());
        Self(hash)
    }

    /// The hash of a leaf.
    #[must_use]
    pub fn of_leaf(leaf: &[u8]) -> Self {
        Self::of(&[&[0], leaf].concat())
    }

    /// Returns the hash of the parent whose children are `left` and this node.
    fn after(self, left: &Self) -> Self {
        let mut bytes = [1; 65];
        bytes[1..33].copy_from_slice(&left.0);
        bytes[33..].copy_from_slice(&self.0);
        Self::of(&bytes)
    }

    /// Reads 32 bytes in base64.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        STANDARD.decode(text).ok()?.try_into().ok().map(Self)
    }
}

impl fmt::Display for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&STANDARD.encode(self.0))
    }
}

/// The right edge of a tree: the roots of its complete subtrees, largest first. There is one for each
/// set bit of its size.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Edge {
    size: u64,
    hashes: Vec<Hash>,
}

impl Edge {
    /// Creates an edge. Returns `None` if the hashes do not fit the size, or the size is 2^53 or
    /// more.
    #[must_use]
    pub fn new(size: u64, hashes: Vec<Hash>) -> Option<Self> {
        let fits = size < 1 << 53 && hashes.len() == size.count_ones() as usize;
        fits.then_some(Self { size, hashes })
    }

    /// How many leaves the tree has.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.size
    }

    /// The subtrees' roots.
    #[must_use]
    pub fn hashes(&self) -> &[Hash] {
        &self.hashes
    }

    /// Appends a leaf.
    pub fn push(&mut self, leaf: &[u8]) {
        let completed = self.size.trailing_ones();
        let subtree = self.join(completed, Hash::of_leaf(leaf));
        self.hashes.truncate(self.hashes.len() - completed as usize);
        self.hashes.push(subtree);
        self.size += 1;
    }

    /// Returns the root of the tree that consists of this edge's last `subtrees` subtrees, followed by
    /// `leaf`.
    fn join(&self, subtrees: u32, leaf: Hash) -> Hash {
        let lefts = self.hashes.iter().rev().take(subtrees as usize);
        lefts.fold(leaf, Hash::after)
    }

    /// The tree's root.
    #[must_use]
    pub fn root(&self) -> Hash {
        match self.hashes.split_last() {
            Some((last, lefts)) => lefts.iter().rev().fold(*last, Hash::after),
            None => Hash::of(&[]),
        }
    }
}

/// Proves that the tree of `size` leaves begins with `old`.
///
/// `leaf(n)` gives the edge before leaf `n`, and that leaf's hash. It is called only for leaves
/// after `old`, so the earlier ones may have been pruned.
///
/// # Errors
/// Returns any error from `leaf`.
pub fn consistency_proof<E>(
    old: &Edge,
    size: u64,
    mut leaf: impl FnMut(u64) -> Result<(Edge, Hash), E>,
) -> Result<Vec<Hash>, E> {
    let mut proof = Vec::new();
    let mut lefts = old.hashes.iter();
    let mut start = 0;
    let mut end = size;
    // Walk from the root down to the old tree's last subtree. Each step splits the leaves `start..end`,
    // descends into the part where the old tree ends, and adds the root of the other part.
    while (1..end).contains(&old.size) {
        let middle = start + (1 << (end - start - 1).ilog2());
        if old.size <= middle {
            // The right part has only new leaves. Its last leaf and the edge before it give its root.
            let (before, last) = leaf(end - 1)?;
            proof.push(before.join((end - 1 - middle).count_ones(), last));
            end = middle;
        } else {
            // The left part is a complete subtree of the old tree.
            proof.extend(lefts.next());
            start = middle;
        }
    }
    // If that subtree is the whole old tree, the verifier has its root.
    proof.extend(lefts.next().filter(|_| start > 0));
    proof.reverse();
    Ok(proof)
}
