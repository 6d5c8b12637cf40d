//! How many entries a node of a map's tree has.

/// A node with this many entries is split. Wider nodes make a tree lower, but the first change
/// after a clone copies whole nodes. The value is small in tests, so that small states have deep
/// trees.
pub(super) const SPLIT_AT: usize = if cfg!(test) { 8 } else { 32 };
/// A node with fewer entries is merged with a neighbour. The value is at least 2, so that every
/// node has a neighbour.
pub(super) const MERGE_BELOW: usize = SPLIT_AT / 4;
/// The most entries that a node ever has, which is after a merge and before the following split.
pub(super) const ENTRIES_MAX: usize = SPLIT_AT + MERGE_BELOW;
/// A full node grows by this many entries. Doubling would leave a third of all memory unused.
pub(super) const GROWTH: usize = SPLIT_AT / 8;
