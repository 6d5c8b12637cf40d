//! Raft's own invariants, checked after each step of a node. Only a rolled-back disk may break them.

use std::collections::BTreeMap;

use epoch_core::NodeId;
use epochd_consensus::Consensus;
use epochd_machine::{EntryId, Leadership};

#[derive(Debug, Default)]
pub(crate) struct RaftRules {
    /// The entries that any node has applied, by index.
    applied: BTreeMap<u64, EntryId>,
    /// Maps each leadership to the id of the entry just before that leadership's first entry. With
    /// this map, the id of a log's last entry determines the ids of all its other entries.
    bases: BTreeMap<Leadership, EntryId>,
    /// The last entry on each node's disk, whether the node runs or not.
    stored: BTreeMap<NodeId, Option<EntryId>>,
    latest_leadership: Option<Leadership>,
}

impl RaftRules {
    /// Checks that no two nodes apply different entries at one index. Returns whether this node is
    /// the first to apply the entry.
    pub(crate) fn on_applied(&mut self, node: NodeId, entry: EntryId) -> Result<bool, String> {
        match self.applied.insert(entry.index, entry) {
            Some(other) if other != entry => Err(format!(
                "Raft is broken: node {node} applies {entry:?}, and another has applied {other:?}"
            )),
            known => Ok(known.is_none()),
        }
    }

    /// Records the last entry on a node's disk. Returns whether the node has lost entries by a
    /// truncation.
    pub(crate) fn on_stored(
        &mut self,
        node: NodeId,
        last: Option<EntryId>,
        log: &Consensus,
    ) -> bool {
        let before = self.stored.insert(node, last).flatten();
        let mut entry = last.filter(|entry| !self.bases.contains_key(&entry.leadership));
        while let Some(later) = entry {
            entry = later
                .index
                .checked_sub(1)
                .and_then(|index| log.entry_id(index));
            if let Some(base) = entry.filter(|entry| entry.leadership != later.leadership) {
                self.bases.insert(later.leadership, base);
                entry.take_if(|entry| self.bases.contains_key(&entry.leadership));
            }
        }
        before.is_some_and(|before| self.lacks(last, before))
    }

    /// Checks that a newly elected leader has every entry that any node has applied.
    pub(crate) fn on_elected(&mut self, leadership: Leadership) -> Result<(), String> {
        if self.latest_leadership >= Some(leadership) {
            return Ok(());
        }
        self.latest_leadership = Some(leadership);
        let last = self.stored[&leadership.node];
        match self.applied.values().next_back() {
            Some(applied) if self.lacks(last, *applied) => Err(format!(
                "Raft is broken: {leadership:?} lacks {applied:?}, which a node has applied"
            )),
            _ => Ok(()),
        }
    }

    /// Checks that every node that could still win an election has every entry that any node has
    /// applied. This check assumes that the voters never change.
    pub(crate) fn check_electable(&self, voters: usize) -> Result<(), String> {
        let Some(applied) = self.applied.values().next_back() else {
            return Ok(());
        };
        for (node, last) in &self.stored {
            let refusing = self.stored.values().filter(|other| *other > last).count();
            if (voters - refusing) * 2 > voters && self.lacks(*last, *applied) {
                return Err(format!(
                    "Raft is broken: node {node} could win an election with {last:?}, and lacks \
                     {applied:?}, which a node has applied"
                ));
            }
        }
        Ok(())
    }

    /// Whether the log that ends at `last` is known to lack `entry`.
    fn lacks(&self, last: Option<EntryId>, entry: EntryId) -> bool {
        let mut last = last;
        while let Some(later) = last.filter(|last| last.leadership > entry.leadership) {
            last = self.bases.get(&later.leadership).copied();
            if last.is_none() {
                return false;
            }
        }
        last < Some(entry)
    }
}
