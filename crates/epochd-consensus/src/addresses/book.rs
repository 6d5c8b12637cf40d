//! The address book is what a node remembers of the members' addresses. It has each member's newest
//! record, and the address changes (moves) that are not recorded yet. This module does no I/O.
//!
//! Invariant: records and moves carry log indexes, and the later one wins. So an old file, an old log
//! entry or a peer that lags never moves a node back.

use std::collections::BTreeMap;

use epoch_core::NodeId;
use serde::{Deserialize, Serialize};

use crate::Addresses;
use crate::types::StoredMembership;

/// The addresses in the membership at one log index.
#[derive(Debug, Clone, Default)]
pub(crate) struct Roster {
    pub(super) index: u64,
    pub(super) nodes: BTreeMap<NodeId, Addresses>,
}

impl From<&StoredMembership> for Roster {
    fn from(membership: &StoredMembership) -> Self {
        let nodes = membership.nodes();
        Self {
            index: membership.log_id().map_or(0, |id| id.index),
            nodes: nodes.map(|(id, node)| (*id, node.clone())).collect(),
        }
    }
}

/// A member's addresses in a committed membership.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) addresses: Addresses,
    /// The log index at which these addresses were first seen to have changed; 0 if they never
    /// changed.
    pub(super) since: u64,
}

/// Addresses that an operator gave while this node was stopped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Move {
    pub(super) addresses: Addresses,
    /// The move overrides the records up to this log index.
    pub(super) after: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AddressBook {
    pub(super) records: BTreeMap<NodeId, Record>,
    pub(super) moves: BTreeMap<NodeId, Move>,
}

impl AddressBook {
    /// Adds a record for each of `nodes` that has none.
    pub(super) fn introduce(&mut self, nodes: &BTreeMap<NodeId, Addresses>) {
        for (node, addresses) in nodes {
            self.records.entry(*node).or_insert_with(|| Record {
                addresses: addresses.clone(),
                since: 0,
            });
        }
    }

    pub(super) fn recorded(&self, node: NodeId) -> Option<&Addresses> {
        Some(&self.records.get(&node)?.addresses)
    }

    pub(super) fn moved(&self, node: NodeId) -> Option<&Addresses> {
        Some(&self.moves.get(&node)?.addresses)
    }

    /// Returns the addresses at which a node will listen after its next start.
    pub(super) fn expected(&self, node: NodeId) -> Option<&Addresses> {
        self.moved(node).or(self.recorded(node))
    }

    /// Updates the book from a committed membership. The membership may be earlier than the records,
    /// as it is during a replay.
    pub(super) fn on_committed(&mut self, roster: &Roster, me: NodeId) {
        self.introduce(&roster.nodes);
        for (node, addresses) in &roster.nodes {
            if self.recorded(*node) != Some(addresses) {
                let record = Record {
                    addresses: addresses.clone(),
                    since: roster.index,
                };
                self.on_record(*node, record);
            }
        }
        // Keep a node whose id is above the roster's highest id. Ids only rise, so that node may have
        // been added after this roster.
        let highest = roster.nodes.keys().next_back();
        let stays =
            |node: &NodeId| *node == me || roster.nodes.contains_key(node) || Some(node) > highest;
        self.records.retain(|node, _| stays(node));
        self.moves.retain(|node, _| stays(node));
        for pending in self.moves.values_mut() {
            pending.after = pending.after.max(roster.index);
        }
    }

    /// Stores the record of a known node, unless the record is outdated. If the record has the
    /// addresses of the node's pending move, or is newer than that move, the move is dropped.
    pub(super) fn on_record(&mut self, node: NodeId, record: Record) {
        let known = self.records.get_mut(&node);
        let Some(known) = known.filter(|known| record.since >= known.since && **known != record)
        else {
            return;
        };
        let is_over =
            |pending: &Move| record.since > pending.after || record.addresses == pending.addresses;
        if self.moves.get(&node).is_some_and(is_over) {
            self.moves.remove(&node);
        }
        *known = record;
    }

    /// Drops the moves that predate the stored state's membership, which is at `index`. Such a move
    /// may have been recorded and undone since, and the state would not show that.
    pub(super) fn drop_moves_before(&mut self, index: u64) {
        self.moves.retain(|_, pending| pending.after >= index);
    }

    /// Returns a node's addresses, from its record or from the membership `logged`, whichever is later.
    /// `logged` may be uncommitted.
    pub(super) fn newest<'a>(&'a self, node: NodeId, logged: &'a Roster) -> Option<&'a Addresses> {
        let record = self.records.get(&node)?;
        let later = logged.nodes.get(&node);
        let later = later.filter(|_| logged.index >= record.since);
        Some(later.unwrap_or(&record.addresses))
    }

    /// Adds a move to the book. `logged` is the last membership in this node's log.
    pub(super) fn plan_move(&mut self, node: NodeId, addresses: Addresses, logged: &Roster) {
        if [self.recorded(node), self.newest(node, logged)] == [Some(&addresses); 2] {
            self.moves.remove(&node);
            return;
        }
        let known = self.records.values().map(|record| record.since);
        let after = known.fold(logged.index, u64::max);
        self.moves.insert(node, Move { addresses, after });
    }
}
