//! Rebuilds a state from stored rows, and checks that it is the state that was stored.

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::sync::Arc;

use epoch_core::{ClusterId, Incarnation};
use prost::Message as _;

use crate::{AnyRow, DecodeError, Format, GrantOrigin, Leadership, State, StateHash};
use crate::{Stored as _, Tables, decode_whole, field, proto};

/// The part of a stored state that precedes its rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateHeader {
    /// The state without its rows.
    pub empty: State,
    /// The format. The file stores it after its magic.
    pub format: Format,
    /// How many rows each section of the snapshot has: sessions, scopes, spent ids, waits, records,
    /// and all others.
    sections: [u64; 6],
    hash: StateHash,
}

impl StateHeader {
    /// The stored header of `state`.
    #[must_use]
    pub fn encode(state: &State) -> Vec<u8> {
        let counts = state.counts();
        let count = |count: usize| u64::try_from(count).unwrap_or(u64::MAX);
        let message = proto::SnapshotHead {
            cluster_id: state.cluster_id.0.store(),
            incarnation: state.incarnation.0.store(),
            group: state.group,
            now_ms: state.now_ms,
            sessions: count(counts.sessions),
            scopes: count(counts.rows),
            spent: count(counts.spent),
            waits: count(counts.waits),
            records: count(counts.records),
            admin: count(counts.admin),
            state_hash: state.hash().to_bytes().store(),
        };
        message.encode_to_vec()
    }

    /// Reads a stored header.
    ///
    /// # Errors
    /// Fails if the header is malformed.
    pub fn decode(bytes: &[u8], format: Format) -> Result<Self, DecodeError> {
        let head: proto::SnapshotHead = decode_whole(bytes)?;
        let cluster_id = ClusterId(field!(head.cluster_id));
        let mut empty = State::new(
            cluster_id,
            Incarnation(field!(head.incarnation)),
            head.group,
        );
        empty.now_ms = head.now_ms;
        Ok(Self {
            empty,
            format,
            sections: [
                head.sessions,
                head.scopes,
                head.spent,
                head.waits,
                head.records,
                head.admin,
            ],
            hash: StateHash::from_bytes(field!(head.state_hash)),
        })
    }

    /// How many rows follow. The number is untrusted: use it to bound loops, never to allocate.
    #[must_use]
    pub fn rows(&self) -> u64 {
        self.sections.into_iter().fold(0, u64::saturating_add)
    }
}

/// A decoded row. Its kind is hidden: storage needs only its key.
#[derive(Debug, Clone)]
pub struct Row(pub(crate) AnyRow);

impl Row {
    /// Reads a stored row of a state of `format`.
    ///
    /// # Errors
    /// Fails if the row is malformed, out of bounds, or of a later format.
    pub fn decode(bytes: &[u8], format: Format) -> Result<Self, DecodeError> {
        AnyRow::decode(bytes, format).map(Self)
    }

    /// The key, as in [`RowChange::Removed`](crate::RowChange::Removed).
    #[must_use]
    pub fn key(&self) -> Vec<u8> {
        self.0.key_bytes()
    }

    /// The index of the row's section in [`StateHeader::sections`].
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "all other kinds share a section"
    )]
    fn section(&self) -> usize {
        match self.0 {
            AnyRow::Session(..) => 0,
            AnyRow::Scope(..) => 1,
            AnyRow::Spent(..) => 2,
            AnyRow::Wait(..) => 3,
            AnyRow::Record(..) => 4,
            _ => 5,
        }
    }
}

/// Why stored rows are not the state that their header describes.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// A row is malformed or out of bounds.
    #[error("a row is malformed")]
    Malformed(#[from] DecodeError),
    /// The number of rows differs from what the header says.
    #[error("its rows are not those that its header counts")]
    Miscounted,
    /// A bound or a relation between rows is broken.
    #[error("its rows are inconsistent: {0}")]
    Inconsistent(String),
    /// The rows are consistent, but one is missing, added or changed.
    #[error("the state's hash is {found}; its header says {expected}")]
    StateHash {
        /// The hash in the header.
        expected: StateHash,
        /// The hash of the loaded rows.
        found: StateHash,
    },
}

impl LoadError {
    pub(crate) fn duplicate(key: &impl Debug) -> Self {
        Self::Inconsistent(format!("two rows for {key:?}"))
    }

    /// Fails with `problem` if `holds` is false.
    pub(crate) fn unless(holds: bool, problem: impl Display) -> Result<(), Self> {
        holds.ok_or_else(|| Self::Inconsistent(problem.to_string()))
    }
}

/// Builds a state from a header and its rows, in their order.
#[derive(Debug)]
pub struct Loader {
    pub(crate) state: State,
    /// Maps each leadership to one `GrantOrigin`, which all of that leadership's grants with
    /// default values share.
    pub(crate) origins: BTreeMap<Leadership, Arc<GrantOrigin>>,
    /// The header. Its `sections` are decremented as rows are added, so they count the rows that
    /// are still to come.
    header: StateHeader,
}

impl Loader {
    /// Starts with no rows.
    #[must_use]
    pub fn new(header: StateHeader) -> Self {
        Self {
            state: header.empty.clone(),
            origins: BTreeMap::new(),
            header,
        }
    }

    /// Adds the next row.
    ///
    /// # Errors
    /// Fails if the header expects another kind of row, or if the row is inconsistent.
    pub fn add(&mut self, row: Row) -> Result<(), LoadError> {
        let mut sections = self.header.sections.iter_mut().enumerate();
        let next = sections.find(|(_, left)| **left > 0);
        let (_, left) = next
            .filter(|(at, _)| *at == row.section())
            .ok_or(LoadError::Miscounted)?;
        *left -= 1;
        row.0.load(self)
    }

    /// The state that was stored.
    ///
    /// # Errors
    /// Fails if rows are missing or inconsistent, or if their hash or format differs from the
    /// header's.
    pub fn finish(self) -> Result<State, LoadError> {
        if self.header.rows() > 0 {
            return Err(LoadError::Miscounted);
        }
        Tables::check(&self.state)?;
        LoadError::unless(
            self.state.format() == self.header.format,
            "another format than its header's",
        )?;
        match (self.header.hash, self.state.hash()) {
            (expected, found) if expected == found => Ok(self.state),
            (expected, found) => Err(LoadError::StateHash { expected, found }),
        }
    }
}
