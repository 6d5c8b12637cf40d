//! The replicated state. The files in `rows/` add the methods that concern one table.

use std::sync::Arc;

use epoch_core::{ClusterId, Incarnation};

use crate::{Changes, GrantOrigin, Leadership, Tables};

/// In this crate's tests, this value replaces the bounds that a test could not reach in reasonable
/// time. All bounds on rows are replicated behaviour: changing one needs a new
/// [`Format`](crate::Format).
pub(crate) const TEST_BOUND: usize = 5_000;

/// The replicated state. A clone takes constant time and shares all rows.
#[derive(Debug, Clone)]
pub struct State {
    pub(crate) cluster_id: ClusterId,
    pub(crate) incarnation: Incarnation,
    pub(crate) group: u32,
    pub(crate) now_ms: u64,
    pub(crate) rows: Box<Tables>,
    /// All grants of the latest leadership that have default values share this `GrantOrigin`. It is
    /// a cache, not part of the state: `apply` sets it before use.
    pub(crate) origin: Arc<GrantOrigin>,
}

/// Two states are equal if every later entry has equal outcomes on both.
impl PartialEq for State {
    fn eq(&self, other: &Self) -> bool {
        self.is_of_same_group(other) && self.now_ms == other.now_ms && self.rows == other.rows
    }
}

impl Eq for State {}

/// The size of a state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Counts {
    /// Live sessions.
    pub sessions: usize,
    /// Current grants.
    pub grants: usize,
    /// Scope rows, including free scopes that cannot be forgotten yet.
    pub rows: usize,
    /// Remembered request ids whose grant or wait has ended.
    pub spent: usize,
    /// Queued acquires.
    pub waits: usize,
    /// Records, including deleted ones that are still remembered.
    pub records: usize,
    /// Bytes of all records, as their bound counts them.
    pub record_bytes: usize,
    /// All other rows: permissions, tokens, limits, audit records, keys, tasks and recent opens.
    pub admin: usize,
}

impl State {
    /// The state before the first entry.
    #[must_use]
    pub fn new(cluster_id: ClusterId, incarnation: Incarnation, group: u32) -> Self {
        Self {
            cluster_id,
            incarnation,
            group,
            now_ms: 0,
            rows: Box::new(Tables::new(cluster_id)),
            origin: GrantOrigin::plain(Leadership { term: 0, node: 0 }),
        }
    }

    /// The cluster.
    #[must_use]
    pub fn cluster_id(&self) -> ClusterId {
        self.cluster_id
    }

    /// The incarnation: a restore begins a new one.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// The Raft group.
    #[must_use]
    pub fn group(&self) -> u32 {
        self.group
    }

    /// Whether both states have the same cluster, incarnation and group.
    #[must_use]
    pub fn is_of_same_group(&self, other: &Self) -> bool {
        let group = |state: &Self| (state.cluster_id, state.incarnation, state.group);
        group(self) == group(other)
    }

    /// Replicated time, in milliseconds since 1970. It never decreases.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// The size of the state.
    #[must_use]
    pub fn counts(&self) -> Counts {
        let rows = &self.rows;
        let sessions = rows.sessions.len();
        let scopes = rows.scopes.len();
        let spent = rows.spent.len();
        let waits = rows.waits.len();
        let records = rows.records.len();
        Counts {
            sessions,
            grants: rows.scopes.index.grants.len(),
            rows: scopes,
            spent,
            waits,
            records,
            record_bytes: self.total_record_usage().bytes,
            admin: rows.count() - (sessions + scopes + spent + waits + records),
        }
    }

    /// Returns all rows in their stored form, in the order of their keys.
    pub fn stored_rows(&self) -> impl Iterator<Item = Vec<u8>> {
        self.rows.iter().map(|row| row.encode())
    }

    /// Starts recording which rows change from now on. Tracking is off at first, because it keeps
    /// the key of each removed row until [`take_changes`](Self::take_changes) is called. A written
    /// row is only marked in its map.
    ///
    /// The alternative, finding the changes by comparing with an old clone, would keep a second
    /// copy of every changed tree leaf in memory.
    pub fn track_changes(&mut self) {
        self.rows.track_changes();
    }

    /// The rows that changed since the last call. Empty unless changes are tracked.
    pub fn take_changes(&mut self) -> Changes {
        self.rows.take_changes()
    }
}
