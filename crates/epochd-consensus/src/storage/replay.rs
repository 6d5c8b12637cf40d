//! Reads the stored log without openraft: for inspection, offline backups and the format check at
//! start.
//!
//! Invariant: a replay reaches the same state as the running node, because both use
//! `state/apply.rs`. It never writes to the log.

use anyhow::Context as _;
use epochd_machine::{State, Unreadable};
use epochd_store::LogReader;
use epochd_store::snapshot::SnapshotMeta;
use openraft::EntryPayload;

use crate::state::apply::Replicated;
use crate::storage::snapshots::{applied_of, meta_of};
use crate::type_config::LogEntry;
use crate::types::{LogId, Vote};
use crate::wire::{self, Wire, WireError};

/// How many bytes are read from the log at once.
const READ_BYTES: u64 = 4 << 20;

/// A state to which the log is applied.
#[derive(Debug)]
pub struct Replay(Replicated);

impl Replay {
    /// Continues from the stored `state` that `meta` describes, or from before the first entry.
    pub fn new(state: State, meta: Option<&SnapshotMeta>) -> Result<Self, WireError> {
        let applied = meta.map(applied_of).transpose()?.unwrap_or_default();
        Ok(Self(Replicated::new(state, applied)))
    }

    /// The last index applied.
    pub fn index(&self) -> Option<u64> {
        self.0.applied.index()
    }

    /// The state and its snapshot metadata.
    pub fn finish(self) -> Result<(State, SnapshotMeta), WireError> {
        Ok((self.0.state, meta_of(&self.0.applied)?))
    }

    /// Applies the log up to and including `last`. Stops at an entry whose leader is earlier than
    /// that of the state's last entry. Such an entry is a leftover from a crash just after a
    /// snapshot was received.
    pub fn run(&mut self, reader: &LogReader, last: u64) -> anyhow::Result<()> {
        loop {
            let next = self.index().map_or(0, |index| index.saturating_add(1));
            let entries = reader.read(next..last.saturating_add(1), READ_BYTES)?;
            if entries.is_empty() {
                return Ok(());
            }
            for (index, bytes) in entries {
                let undecodable = || format!("log entry {index} does not decode");
                let entry: LogEntry = wire::decode(&bytes).with_context(undecodable)?;
                if Some(entry.log_id) < self.0.applied.last_log_id {
                    return Ok(());
                }
                self.0.apply(&entry).with_context(undecodable)?;
            }
        }
    }
}

/// Why [`check_formats`] failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FormatCheckError {
    #[error(transparent)]
    Log(#[from] epochd_store::ReadError),
    #[error(transparent)]
    Format(#[from] Unreadable),
}

/// Checks that this version can read the format of every batch after `index`. Other decoding errors
/// are left to the apply loop.
pub(crate) fn check_formats(
    reader: &LogReader,
    index: Option<u64>,
) -> Result<(), FormatCheckError> {
    let mut next = index.map_or(0, |index| index.saturating_add(1));
    loop {
        let entries = reader.read(next..u64::MAX, READ_BYTES)?;
        let Some((last, _)) = entries.last() else {
            return Ok(());
        };
        next = last.saturating_add(1);
        for (_, bytes) in &entries {
            if let Ok(entry) = wire::decode::<LogEntry>(bytes)
                && let EntryPayload::Normal(proposal) = &entry.payload
                && let Err(error) =
                    epochd_machine::Batch::check_format(&proposal.0, epochd_store::readable())
                && let Some(unreadable) = Unreadable::behind(&error)
            {
                return Err(unreadable.into());
            }
        }
    }
}

/// A stored log id as text.
pub fn describe_log_id(bytes: &[u8]) -> String {
    describe(bytes, |LogId { leader_id, index }| {
        format!(
            "{index} (term {}, node {})",
            leader_id.term, leader_id.node_id
        )
    })
}

/// A stored vote as text.
pub fn describe_vote(bytes: &[u8]) -> String {
    describe(bytes, |vote: Vote| {
        let id = vote.leader_id();
        let committed = vote.is_committed().then_some(", committed");
        let committed = committed.unwrap_or_default();
        format!("term {}, node {}{committed}", id.term, id.node_id)
    })
}

fn describe<T: Wire>(bytes: &[u8], show: impl FnOnce(T) -> String) -> String {
    wire::decode(bytes).map_or_else(|error| format!("does not decode: {error}"), show)
}

#[cfg(test)]
mod tests {
    use epochd_store::{Log, LogOptions, RealFs};

    use super::*;
    use crate::test_node::{blank, empty_state, log_id};
    use crate::wire::encode;

    #[test]
    fn entries_from_before_a_received_snapshot_are_not_applied_to_it() {
        let folder = tempfile::tempdir().unwrap();
        let mut log = Log::open(RealFs::shared(), folder.path(), LogOptions::default()).unwrap();
        let entries = (0..=100).map(|index| (index, encode(&blank(2, index)).unwrap()));
        log.append(&entries.collect::<Vec<_>>()).unwrap();
        for (term_of_state, reached) in [(2, 100), (3, 95)] {
            let mut replay = Replay::new(empty_state(), None).unwrap();
            replay.0.applied.last_log_id = Some(log_id(term_of_state, 95));
            replay.run(&log.reader(), u64::MAX).unwrap();
            assert_eq!(replay.index(), Some(reached));
        }
    }
}
