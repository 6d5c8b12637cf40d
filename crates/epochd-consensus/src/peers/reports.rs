//! The status reports that pings carry: this node's own, and each peer's latest.
//!
//! These reports never decide whether a node may lead or vote. The parts of a ping that affect those
//! decisions are passed to the protocol instead. A peer's reports of stalls, saving and formats expire,
//! because it may have crashed or been downgraded since.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use epoch_core::NodeId;
use epoch_proto::raft::{
    DiskSpace, HistoryFinding, Introduction, LostPeriod, OverdueBackup, PingResponse, TlsValidity,
};
use epochd_machine::Readable;
use parking_lot::{Mutex, MutexGuard};

use crate::clock;
use crate::timing::ANSWER_VALID_FOR;
use crate::types::ProcessId;

#[derive(Debug, Clone, Default)]
pub(crate) struct Reports(Arc<Mutex<KnownReports>>);

#[derive(Debug, Default)]
pub(crate) struct KnownReports {
    pub(crate) keys: KeyReport,
    /// The validity of the TLS certificates of this node's listeners.
    pub(crate) tls_certificates: Vec<TlsValidity>,
    /// The free space on this node's disks.
    pub(crate) disks: Vec<DiskSpace>,
    /// Set while this node's newest scheduled backup is too old.
    pub(crate) overdue_backup: Option<OverdueBackup>,
    /// What is wrong with this node's history.
    pub(crate) history_findings: Vec<HistoryFinding>,
    /// The rollbacks of the cluster that this node knows of.
    pub(crate) lost_periods: Vec<LostPeriod>,
    /// Whether this node is writing a snapshot or the state cache. Its peers postpone writing their own
    /// meanwhile.
    pub(crate) saving: bool,
    /// The followers that this node, as leader, finds stalled.
    pub(crate) stalled: Vec<NodeId>,
    /// The peers to which this node can open no new connection, although an old one works.
    pub(crate) cannot_connect: Vec<NodeId>,
    /// Each peer's latest answer to a ping, and when it arrived.
    answers: BTreeMap<NodeId, (Duration, PingResponse)>,
    /// Each verified peer's latest introduction.
    introductions: BTreeMap<NodeId, Introduced>,
}

/// What a node reports about its own signing keys.
#[derive(Debug, Clone, Copy, Default)]
pub struct KeyReport {
    /// Whether the node has a key that signs certificates now.
    pub signs: bool,
    /// Whether the node is failing to store or erase a key.
    pub is_unwritable: bool,
}

#[derive(Debug, Clone, Copy)]
struct Introduced {
    at: Duration,
    process: ProcessId,
    mark: u64,
    caught_up: bool,
    saving: bool,
    readable: Readable,
}

impl Reports {
    pub(crate) fn lock(&self) -> MutexGuard<'_, KnownReports> {
        self.0.lock()
    }
}

impl KnownReports {
    pub(crate) fn record_answer(&mut self, answer: PingResponse) {
        self.answers.insert(answer.node, (clock::boot(), answer));
    }

    pub(crate) fn record_introduction(
        &mut self,
        peer: NodeId,
        process: ProcessId,
        message: &Introduction,
        readable: Readable,
    ) {
        // Ignore an earlier introduction: a peer's pings and its answers use different connections,
        // and can overtake each other.
        let known = self.recent(peer);
        if known.is_some_and(|known| known.process == process && known.mark > message.mark) {
            return;
        }
        let at = clock::boot();
        let introduced = Introduced {
            at,
            process,
            mark: message.mark,
            caught_up: message.caught_up(),
            saving: message.tending,
            readable,
        };
        self.introductions.insert(peer, introduced);
    }

    pub(crate) fn last_answer(&self, peer: NodeId) -> Option<&PingResponse> {
        self.answers.get(&peer).map(|(_, answer)| answer)
    }

    /// The answers that arrived at the boot time `since` or later.
    pub(crate) fn answers_since(&self, since: Duration) -> impl Iterator<Item = &PingResponse> {
        let recent = self.answers.values().filter(move |(at, _)| *at >= since);
        recent.map(|(_, answer)| answer)
    }

    /// Whether this node or a reachable leader reports the follower as stalled.
    pub(crate) fn is_stalled(&self, follower: NodeId) -> bool {
        let mut answers = self.answers_since(valid_since());
        self.stalled.contains(&follower) || answers.any(|answer| answer.stalled.contains(&follower))
    }

    /// Whether any peer has recently reported that it is writing a snapshot or the state cache.
    pub(crate) fn a_peer_is_saving(&self) -> bool {
        self.introductions.keys().any(|peer| self.is_saving(*peer))
    }

    pub(crate) fn is_saving(&self, peer: NodeId) -> bool {
        self.recent(peer)
            .is_some_and(|introduced| introduced.saving)
    }

    /// Whether a peer has last reported itself as caught up.
    pub(crate) fn is_caught_up(&self, peer: NodeId) -> bool {
        // Count the report only if it is from the peer's current process. A restarted peer answers
        // pings before it is verified.
        let current = self.last_answer(peer).map(|answer| answer.process);
        let introduced = self.introductions.get(&peer);
        introduced.is_some_and(|last| last.caught_up && current == Some(last.process.0))
    }

    /// Returns the formats that a peer can read, if it has reported them recently.
    pub(crate) fn readable_by(&self, peer: NodeId) -> Option<Readable> {
        Some(self.recent(peer)?.readable)
    }

    fn recent(&self, peer: NodeId) -> Option<&Introduced> {
        let introduced = self.introductions.get(&peer);
        introduced.filter(|introduced| introduced.at >= valid_since())
    }
}

/// Returns the earliest boot time at which a peer's report may have arrived and still be valid.
fn valid_since() -> Duration {
    clock::boot().saturating_sub(ANSWER_VALID_FOR)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn introduce(reports: &mut KnownReports, peer: NodeId, tending: bool) {
        let message = Introduction {
            tending,
            ..Introduction::default()
        };
        reports.record_introduction(peer, ProcessId(1), &message, epochd_store::readable());
    }

    #[test]
    fn a_peer_counts_as_saving_while_it_keeps_reporting_that() {
        let mut reports = KnownReports {
            saving: true,
            ..KnownReports::default()
        };
        assert!(!reports.a_peer_is_saving(), "only peers count");
        introduce(&mut reports, 2, true);
        introduce(&mut reports, 3, false);
        assert!(reports.a_peer_is_saving());
        introduce(&mut reports, 2, false);
        assert!(!reports.a_peer_is_saving());
        introduce(&mut reports, 2, true);
        reports.introductions.get_mut(&2).unwrap().at -= ANSWER_VALID_FOR * 2;
        assert!(!reports.a_peer_is_saving(), "it may have ended");
    }
}
