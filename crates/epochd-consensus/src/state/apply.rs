//! The one function that applies a log entry, in the running node and in an offline replay.
//!
//! Invariant: the state depends only on the entries, and none is skipped. Otherwise nodes would
//! diverge, or an offline backup would differ from its node.

use epochd_machine::{Batch, DecodeError, ForeignLeadership, Leadership, State};
use openraft::EntryPayload;

use crate::plant;
use crate::type_config::LogEntry;
use crate::types::{AppliedMeta, StoredMembership, leadership};

/// How many leaderships are remembered. A new leader uses them to find the last one that served,
/// and with it the sessions' renewal times. If that leadership is not among them, sessions get a
/// full TTL.
const RECENT_LEADERSHIPS_MAX: usize = 8;

const _: () = assert!(epochd_machine::BATCH_DECODED_BYTES_MAX == epochd_store::ENTRY_BYTES_MAX);

/// The result of applying a batch. The batch has no effect if it was appended under a different
/// leadership from the one that it names.
type BatchResult = Result<epochd_machine::Applied, ForeignLeadership>;

/// The state, and the log position that it reflects.
#[derive(Debug)]
pub(crate) struct Replicated {
    pub(crate) state: State,
    pub(crate) applied: AppliedMeta,
    /// The index since which the state's changes are tracked; `None` before the first entry.
    pub(crate) changes_since: Option<u64>,
    /// The leaderships of the last applied batches, latest first.
    pub(crate) recent_leaderships: [Option<Leadership>; RECENT_LEADERSHIPS_MAX],
}

impl Replicated {
    pub(crate) fn new(state: State, applied: AppliedMeta) -> Self {
        // The only leadership that a stored state reveals is that of its last entry.
        let mut recent_leaderships = [None; RECENT_LEADERSHIPS_MAX];
        recent_leaderships[0] = applied.last_log_id.map(|id| leadership(&id.leader_id));
        Self {
            state,
            changes_since: applied.index(),
            applied,
            recent_leaderships,
        }
    }

    /// Applies a committed entry. Returns what its batch did, or `None` for openraft's own entries.
    ///
    /// After an error the caller must stop: skipping the entry would make this state diverge.
    pub(crate) fn apply(&mut self, entry: &LogEntry) -> Result<Option<BatchResult>, DecodeError> {
        let result = match &entry.payload {
            EntryPayload::Blank => None,
            EntryPayload::Membership(membership) => {
                self.applied.membership =
                    StoredMembership::new(Some(entry.log_id), membership.clone());
                None
            }
            EntryPayload::Normal(proposal) => {
                let batch = Batch::decode(&proposal.0, epochd_store::readable())?;
                let batch = plant!(EpochWithoutClock, batch => crate::planted::without_time(batch, &self.state));
                let leadership = leadership(&entry.log_id.leader_id);
                let index = entry.log_id.index;
                let batch = plant!(ForeignBatchApplied, batch => Batch { leadership, ..batch });
                let at = epochd_machine::EntryId { leadership, index };
                let result = epochd_machine::apply(&mut self.state, at, &batch);
                plant!(RowForgotten => self.state.forget_free_scopes());
                if result.is_ok() && self.recent_leaderships[0] != Some(leadership) {
                    self.recent_leaderships.rotate_right(1);
                    self.recent_leaderships[0] = Some(leadership);
                }
                Some(result)
            }
        };
        self.applied.last_log_id = Some(entry.log_id);
        Ok(result)
    }
}
