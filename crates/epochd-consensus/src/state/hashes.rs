//! Detects diverged states: every node hashes its state at the same log indexes, and pings carry
//! the hashes.
//!
//! Invariant: a node stops only if a majority of the voters agrees on another hash for the same
//! index. A diverged node must stop, because as leader it could grant a scope that is held. But if
//! any difference stopped a node, one faulty peer could stop the healthy ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use epoch_core::NodeId;
use epochd_machine::StateHash;
use epochd_store::HOW_TO_REPLACE;
use parking_lot::{Mutex, MutexGuard};

use crate::protocol::voters::Voters;

/// The state is hashed at every log index that is a multiple of this number. That is often enough to
/// find a divergence within seconds under load, and rarely enough that the cost is negligible.
const INTERVAL: u64 = 1_024;
/// How many hashes are kept for each node. A node that lags further is not compared until it has
/// caught up.
const KEPT: usize = 64;
/// The most hashes in one ping. It is more than the busiest cluster produces between two pings.
pub(crate) const HASHES_PER_PING_MAX: usize = 8;

/// This node's state differs from that of a majority of the voters.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the state of node {me} has diverged: its hash at index {index} is {own}, that of nodes \
     {holders:?}, a majority of the voters, is {theirs}. Keep the data folder for analysis, and \
     replace the node. {HOW_TO_REPLACE}"
)]
pub(crate) struct Divergence {
    me: NodeId,
    index: u64,
    own: StateHash,
    theirs: StateHash,
    holders: Vec<NodeId>,
}

/// The recent state hashes of this node and its peers. The apply loop adds to them, and every ping
/// compares them.
#[derive(Debug, Clone)]
pub(crate) struct StateHashes(Arc<Mutex<HashTables>>);

#[derive(Debug, Default)]
struct HashTables {
    me: NodeId,
    own: BTreeMap<u64, StateHash>,
    reported: BTreeMap<NodeId, BTreeMap<u64, StateHash>>,
    /// Peers whose difference has been logged.
    differing: BTreeSet<NodeId>,
    /// Whether it has been logged that no majority shows which state is wrong.
    undecided: bool,
}

impl StateHashes {
    pub(crate) fn new(me: NodeId) -> Self {
        Self(Arc::new(Mutex::new(HashTables {
            me,
            ..HashTables::default()
        })))
    }

    fn lock(&self) -> MutexGuard<'_, HashTables> {
        self.0.lock()
    }

    /// Hashes the state if `index` is a multiple of [`INTERVAL`]. Call it after each applied entry.
    pub(crate) fn applied(&self, index: u64, hash: impl FnOnce() -> StateHash) {
        if index.is_multiple_of(INTERVAL) {
            keep(&mut self.lock().own, index, hash());
        }
    }

    /// Forgets this node's hashes and findings, after a snapshot has replaced the state.
    pub(crate) fn clear(&self) {
        let mut tables = self.lock();
        tables.own.clear();
        tables.differing.clear();
        tables.undecided = false;
    }

    /// Returns this node's latest hashes, for a ping.
    pub(crate) fn latest(&self) -> Vec<(u64, StateHash)> {
        let tables = self.lock();
        let latest = tables.own.iter().rev().take(HASHES_PER_PING_MAX);
        latest.map(|(index, hash)| (*index, *hash)).collect()
    }

    /// Records a peer's hashes. Returns the divergence if a majority now contradicts this node.
    pub(crate) fn record_peer(
        &self,
        peer: NodeId,
        reported: &[(u64, StateHash)],
        voters: &Voters,
    ) -> Option<Divergence> {
        let mut tables = self.lock();
        let known = tables.reported.entry(peer).or_default();
        for (index, hash) in reported.iter().take(HASHES_PER_PING_MAX) {
            keep(known, *index, *hash);
        }
        tables.compare(peer, voters)
    }
}

fn keep(hashes: &mut BTreeMap<u64, StateHash>, index: u64, hash: StateHash) {
    hashes.insert(index, hash);
    if hashes.len() > KEPT {
        hashes.pop_first();
    }
}

impl HashTables {
    fn compare(&mut self, peer: NodeId, voters: &Voters) -> Option<Divergence> {
        let me = self.me;
        let reported = self.reported.get(&peer)?;
        for (index, theirs) in reported {
            let Some(own) = self.own.get(index).copied().filter(|own| own != theirs) else {
                continue;
            };
            if self.differing.insert(peer) {
                tracing::error!(
                    node = me,
                    peer,
                    index,
                    %own,
                    %theirs,
                    "the states of two nodes differ"
                );
            }
            let holders = self.holders(*index, *theirs, voters);
            if voters.has_majority(|voter| holders.contains(&voter)) {
                return Some(Divergence {
                    me,
                    index: *index,
                    own,
                    theirs: *theirs,
                    holders,
                });
            }
            let own_holders = self.holders(*index, own, voters);
            if !self.undecided && !voters.has_majority(|voter| own_holders.contains(&voter)) {
                self.undecided = true;
                tracing::warn!(
                    node = me,
                    index,
                    "no majority of the voters shows yet whose state is wrong: continuing"
                );
            }
        }
        None
    }

    /// The voters known to have this hash at this index.
    fn holders(&self, index: u64, hash: StateHash, voters: &Voters) -> Vec<NodeId> {
        let all = self.reported.iter().chain([(&self.me, &self.own)]);
        let same = all.filter(|(_, hashes)| hashes.get(&index) == Some(&hash));
        let nodes: BTreeSet<_> = same.map(|(node, _)| *node).collect();
        nodes
            .into_iter()
            .filter(|node| voters.contains(*node))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(byte: u8) -> StateHash {
        StateHash::from_bytes([byte; 16])
    }

    fn hashed() -> StateHashes {
        let hashes = StateHashes::new(1);
        hashes.applied(1_024, || hash(5));
        hashes
    }

    fn voters(last: NodeId) -> Voters {
        (1..=last).collect()
    }

    #[test]
    fn the_state_is_hashed_at_every_1024th_index_and_the_latest_are_kept() {
        let hashes = StateHashes::new(1);
        for index in 0..=100 * INTERVAL {
            hashes.applied(index, || hash(u8::try_from(index / INTERVAL).unwrap()));
        }
        assert_eq!(hashes.lock().own.len(), KEPT);
        let latest = hashes.latest();
        assert_eq!(latest.len(), HASHES_PER_PING_MAX);
        assert_eq!(latest[0], (100 * INTERVAL, hash(100)));
        assert_eq!(latest[7], (93 * INTERVAL, hash(93)));
    }

    #[test]
    fn a_divergence_names_the_index_both_hashes_and_the_next_step() {
        let odd = hashed();
        assert_eq!(odd.record_peer(2, &[(1_024, hash(6))], &voters(3)), None);
        assert!(odd.lock().undecided, "one against one: nobody knows who");
        let found = odd.record_peer(3, &[(1_024, hash(6))], &voters(3)).unwrap();
        assert_eq!((found.index, &*found.holders), (1_024, &[2, 3][..]));
        let text = found.to_string();
        for part in ["1024", &"05".repeat(16), &"06".repeat(16), "data folder"] {
            assert!(text.contains(part), "{text}");
        }
    }

    #[test]
    fn the_majority_logs_a_diverged_peer_and_continues() {
        let hashes = hashed();
        assert_eq!(hashes.record_peer(2, &[(1_024, hash(5))], &voters(3)), None);
        assert_eq!(hashes.record_peer(3, &[(1_024, hash(6))], &voters(3)), None);
        let inner = hashes.lock();
        assert_eq!(inner.differing, [3].into());
        assert!(!inner.undecided);
    }

    #[test]
    fn only_a_majority_of_the_voters_with_one_hash_outvotes_a_node() {
        // Each case has the voters, the peers with their hashes, and the peer whose report proves
        // the divergence.
        for (voters, reports, deciding) in [
            (voters(3), &[(2, 5), (3, 5)][..], None),
            (voters(5), &[(2, 6), (3, 6), (4, 6)], Some(4)),
            (voters(5), &[(2, 6), (3, 6), (4, 7), (5, 7)], None),
            (
                Voters::joint([1, 2, 3], [1, 4, 5]),
                &[(2, 6), (3, 6), (4, 6), (5, 6)],
                Some(5),
            ),
            // Learners' hashes do not count towards a majority. But a majority of the voters can show
            // that a learner has diverged.
            (voters(3), &[(4, 6), (5, 6), (6, 6)], None),
            (Voters::from([2, 3, 4]), &[(2, 6), (3, 6)], Some(3)),
        ] {
            let hashes = hashed();
            for (peer, byte) in reports {
                let found =
                    hashes.record_peer(*peer, &[(1_024, hash(*byte)), (2_048, hash(9))], &voters);
                assert_eq!(found.is_some(), deciding == Some(*peer), "{reports:?}");
            }
        }
    }

    #[test]
    fn a_lagging_node_is_compared_once_it_reaches_the_index() {
        let late = StateHashes::new(1);
        for peer in [2, 3] {
            assert_eq!(
                late.record_peer(peer, &[(1_024, hash(6))], &voters(3)),
                None
            );
        }
        late.applied(1_024, || hash(5));
        assert!(late.record_peer(2, &[], &voters(3)).is_some());
    }

    #[test]
    fn a_snapshot_discards_earlier_findings() {
        let hashes = hashed();
        assert_eq!(hashes.record_peer(2, &[(1_024, hash(6))], &voters(3)), None);
        hashes.clear();
        assert_eq!(hashes.latest(), []);
        assert_eq!(hashes.record_peer(3, &[(1_024, hash(6))], &voters(3)), None);
        assert!(hashes.lock().differing.is_empty());
    }
}
