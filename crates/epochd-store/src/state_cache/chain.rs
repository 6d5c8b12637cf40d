//! A chain: a base snapshot, and the chunks of changes that were saved since.

use std::fmt;
use std::ops::Range;

use crate::snapshot::SnapshotMeta;

/// The snapshot that a chain begins at.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Base {
    /// Index of the last entry applied.
    pub index: u64,
    /// The term of the last entry applied.
    pub term: u64,
}

impl From<&SnapshotMeta> for Base {
    fn from(meta: &SnapshotMeta) -> Self {
        Self {
            index: meta.index,
            term: meta.term,
        }
    }
}

impl fmt::Display for Base {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "index {}, term {}", self.index, self.term)
    }
}

/// What a state cache holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Chain {
    /// The snapshot at which the chain begins; `None` for the fresh state, before the first entry.
    pub base: Option<Base>,
    /// The index of the last entry applied to the most recently saved state.
    pub index: u64,
}

/// A chain and its chunks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct StoredChain {
    pub(super) chain: Chain,
    pub(super) chunks: Range<u64>,
}
