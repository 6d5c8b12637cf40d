//! Lets a simulation inspect a node's Raft state, so that it can check invariants and choose where to
//! inject faults.

use std::cell::RefCell;

use bytes::Bytes;
use epochd_machine::{EntryId, Leadership};
use openraft::EntryPayload;

use crate::type_config::LogEntry;
use crate::types::{LogId, leadership};
use crate::{Consensus, os, wire};

thread_local! {
    static APPLIED: RefCell<Vec<AppliedEntry>> = const { RefCell::new(Vec::new()) };
}

fn entry_id(id: LogId) -> EntryId {
    EntryId {
        leadership: leadership(&id.leader_id),
        index: id.index,
    }
}

/// An entry that a simulated node has applied.
#[derive(Debug)]
pub struct AppliedEntry {
    /// The entry's id.
    pub id: EntryId,
    /// The entry's encoded batch; `None` for openraft's own entries.
    pub batch: Option<Bytes>,
}

impl AppliedEntry {
    /// Returns the entries that were applied on this thread since the last call.
    pub fn take_all() -> Vec<Self> {
        APPLIED.take()
    }

    pub(crate) fn record(entry: &LogEntry) {
        if os::simulated().is_some() {
            let batch = match &entry.payload {
                EntryPayload::Normal(batch) => Some(batch.0.clone()),
                EntryPayload::Blank | EntryPayload::Membership(_) => None,
            };
            let id = entry_id(entry.log_id);
            APPLIED.with_borrow_mut(|all| all.push(Self { id, batch }));
        }
    }
}

/// One node at one moment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Inspection {
    /// The node's own leadership, if it leads.
    pub leading: Option<Leadership>,
    /// The last entry on the node's disk, in the log or in a snapshot.
    pub stored: Option<EntryId>,
    /// Whether a write of the node's log is running.
    pub is_flushing: bool,
    /// Whether the node is receiving or installing a snapshot.
    pub is_installing: bool,
    /// Whether the node is in a joint configuration, in the middle of a change of voters.
    pub is_joint: bool,
}

impl Consensus {
    /// Inspects this node's current state.
    pub fn inspect(&self) -> Inspection {
        let log = &self.peers.log;
        let leading = self.leading();
        let is_flushing = log.flushes().is_running();
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let voters = metrics.membership_config.membership().get_joint_config();
        let stored = log.on_disk().last.max(self.state.last_applied());
        Inspection {
            leading,
            stored: stored.map(entry_id),
            is_flushing,
            is_installing: self.inbox.is_busy(),
            is_joint: voters.len() > 1,
        }
    }

    /// Returns the id of the entry at `index`, if the log on disk has it.
    pub fn entry_id(&self, index: u64) -> Option<EntryId> {
        let (_, bytes) = self.log.read(index..index + 1, u64::MAX).ok()?.pop()?;
        Some(entry_id(wire::decode::<LogEntry>(&bytes).ok()?.log_id))
    }
}
