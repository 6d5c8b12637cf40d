//! Detects peers whose disk was wiped or rolled back, by remembering their votes and logs in
//! `peers.json`. Such a node is *lost*: it could vote twice in a term, or contradict an earlier
//! acknowledgement.
//!
//! Invariant: no message of a peer's process reaches openraft before that process is verified, and
//! an acknowledgement is recorded here before it is counted. Otherwise a lost node could help to
//! elect a leader that lacks committed entries.
//!
//! 1. This node records the highest [`DiskPosition`] that each peer has acknowledged or sent. Pings
//!    spread these positions to the other nodes.
//! 2. Each process draws a random id, and its pings carry a [`Handshake`] with the position that
//!    its disk had at its start.
//! 3. A new process is *verified* if that position is at least the recorded one. Otherwise the node
//!    is lost, for good. `peer.rs` makes this decision.
//!
//! A loss goes undetected if no running node has recorded the missing entries. With correct clocks,
//! the quiet second and the time in each epoch then still keep epochs from repeating.

mod peer;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use epoch_core::NodeId;
use epochd_store::HOW_TO_REPLACE;
use serde::{Deserialize, Serialize};

use self::peer::{HandshakeResult, PeerRecord};
use super::voters::Voters;
use crate::types::{DiskPosition, LeaderId, LogId, ProcessId};

/// The version of `peers.json`.
pub(crate) const FORMAT: u32 = 1;
/// The most node ids that are remembered, so that invented ids cannot fill the memory and the file.
const PEERS_MAX: usize = 1_024;

/// Why a peer's message is ignored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UntrustedPeer {
    #[error("the process of node {0} is not verified yet")]
    Unverified(NodeId),
    #[error("node {0} has lost what it had acknowledged: replace it. {HOW_TO_REPLACE}")]
    Lost(NodeId),
}

/// The part of a ping that verifies a process.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Handshake {
    /// The position on the sender's disk when its process started.
    pub(crate) start: DiskPosition,
    /// A sequence number. By echoing it, the receiver proves that it was alive after this handshake
    /// was made.
    pub(crate) mark: u64,
    /// The latest `mark` (sequence number) that the sender has received from the receiver, together
    /// with the process that issued that mark.
    pub(crate) echoed: Option<(ProcessId, u64)>,
}

/// What one process knows of its peers' disks.
#[derive(Debug)]
pub(crate) struct RollbackDetector {
    me: NodeId,
    process: ProcessId,
    /// What was on the disk when this process started.
    start: DiskPosition,
    /// The mark of this process's latest handshake to any peer.
    last_mark: u64,
    remembered: Remembered,
    /// Whether `remembered` has changed since [`Self::take_changed`].
    changed: bool,
    /// Whether a verdict (verified or lost) has been reached on any process since
    /// [`Self::take_verdict`].
    has_verdict: bool,
    /// Peers that have been logged as running twice.
    duplicates: BTreeSet<NodeId>,
}

/// The contents of `peers.json`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Remembered {
    pub(crate) format: u32,
    /// Why this node itself is lost, if it is.
    pub(crate) own_loss: Option<String>,
    peers: BTreeMap<NodeId, PeerRecord>,
}

impl Default for Remembered {
    fn default() -> Self {
        Self {
            format: FORMAT,
            own_loss: None,
            peers: BTreeMap::new(),
        }
    }
}

impl RollbackDetector {
    pub(crate) fn new(
        me: NodeId,
        process: ProcessId,
        start: DiskPosition,
        remembered: Remembered,
    ) -> Self {
        if let Some(why) = &remembered.own_loss {
            tracing::error!(
                node = me,
                why,
                advice = HOW_TO_REPLACE,
                "this node neither votes nor leads"
            );
        }
        Self {
            me,
            process,
            start,
            last_mark: 0,
            remembered,
            changed: false,
            has_verdict: false,
            duplicates: BTreeSet::new(),
        }
    }

    pub(crate) fn me(&self) -> NodeId {
        self.me
    }

    pub(crate) fn process(&self) -> ProcessId {
        self.process
    }

    /// Acts as if the verified process of `peer` had been silent for long enough to count as ended.
    #[cfg(test)]
    pub(crate) fn assume_ended(&mut self, peer: NodeId) {
        for _ in 0..crate::timing::ENDED_AFTER_HANDSHAKES {
            self.next_handshake(peer);
        }
    }

    /// Builds this process's next handshake to `peer`, with a new mark.
    pub(crate) fn next_handshake(&mut self, peer: NodeId) -> Handshake {
        self.last_mark += 1;
        let mark = self.last_mark;
        let mut record = self.remembered.peers.get_mut(&peer);
        if let Some(record) = &mut record {
            record.unanswered = record.unanswered.saturating_add(1);
        }
        Handshake {
            start: self.start,
            mark,
            echoed: record.and_then(|record| record.echoed),
        }
    }

    /// Handles a handshake from a process of `peer`.
    pub(crate) fn on_handshake(&mut self, peer: NodeId, process: ProcessId, message: Handshake) {
        let last_mark = self.last_mark;
        let peers = &mut self.remembered.peers;
        if !peers.contains_key(&peer) && peers.len() >= PEERS_MAX {
            return;
        }
        let record = peers.entry(peer).or_default();
        record.echoed = Some((process, message.mark));
        let echo = message.echoed.filter(|(of, _)| *of == self.process);
        let verdict = record.on_handshake(
            process,
            message.start,
            echo.map(|(_, mark)| mark),
            last_mark,
        );
        let remembered = record.position;
        match verdict {
            HandshakeResult::Unchanged => return,
            HandshakeResult::Duplicate => {
                if self.duplicates.insert(peer) {
                    tracing::error!(
                        node = self.me,
                        peer,
                        "two processes run under this node id: stop the one on the copied folder, \
                         which has no say"
                    );
                }
                return;
            }
            HandshakeResult::Verified => {
                tracing::debug!(node = self.me, peer, "peer verified");
            }
            HandshakeResult::Lost => {
                report_loss(self.me, peer, &remembered, &message.start.to_string());
            }
        }
        self.on_verdict();
    }

    /// Checks that a peer's process is verified, and that the peer is not lost.
    pub(crate) fn admit(&mut self, peer: NodeId, process: ProcessId) -> Result<(), UntrustedPeer> {
        self.verified(peer, process).map(drop)
    }

    /// Records that a peer's process has acknowledged `last` under `vote`, or has sent it as
    /// leader. Fails like [`Self::admit`]; the message must then be ignored.
    ///
    /// A requested or granted vote is recorded without a log id. The candidate may still truncate
    /// that log once it leads, and the peer would then wrongly count as lost.
    pub(crate) fn record(
        &mut self,
        peer: NodeId,
        process: ProcessId,
        vote: LeaderId,
        last: Option<LogId>,
    ) -> Result<(), UntrustedPeer> {
        let record = self.verified(peer, process)?;
        let vote = Some(vote);
        let position = DiskPosition { vote, last };
        if position > record.position {
            record.position = position;
            self.changed = true;
        }
        Ok(())
    }

    /// The known positions of the other voters' verified processes.
    pub(crate) fn positions_of(&self, voters: &Voters) -> Vec<(NodeId, ProcessId, DiskPosition)> {
        let peers = self.remembered.peers.iter();
        let voters = peers.filter(|(node, _)| voters.contains(**node));
        let reached = voters.filter_map(|(node, peer)| Some((*node, peer.process?, peer.position)));
        reached.collect()
    }

    /// Records a position that a verified peer reports, either its own or another node's. The position
    /// counts only if `process` is verified here too: a later process may legitimately have started at
    /// a lower position.
    ///
    /// A reported position under this node's own leadership is ignored; there, only
    /// acknowledgements count. [`Self::acknowledged`] reads that position as "the peer has this
    /// leader's entries up to here", and a conflict at or below it marks the peer lost for good. So
    /// it must come from the peer's own answer to an append.
    pub(crate) fn record_gossip(
        &mut self,
        node: NodeId,
        process: ProcessId,
        position: DiskPosition,
    ) {
        if let Some(vote) = position.vote.filter(|vote| vote.node_id != self.me) {
            let _ignored_if_untrusted = self.record(node, process, vote, position.last);
        }
    }

    /// The last index that a peer has acknowledged under `vote`.
    pub(crate) fn acknowledged(&self, peer: NodeId, vote: LeaderId) -> Option<u64> {
        let position = self.remembered.peers.get(&peer)?.position;
        Some(position.last.filter(|_| position.vote == Some(vote))?.index)
    }

    /// Records that a peer's process lacks the entry at `index`. If the peer had [`acknowledged`] that
    /// entry before the request was sent, the peer is lost. openraft must not see that answer, because
    /// openraft stops a leader when a follower's log goes backwards. Fails like [`Self::admit`].
    ///
    /// A later acknowledgement proves nothing: it may have overtaken this answer on another stream.
    ///
    /// [`acknowledged`]: Self::acknowledged
    pub(crate) fn record_conflict(
        &mut self,
        peer: NodeId,
        process: ProcessId,
        acknowledged: Option<u64>,
        index: u64,
    ) -> Result<(), UntrustedPeer> {
        let record = self.verified(peer, process)?;
        if acknowledged < Some(index) {
            return Ok(());
        }
        record.lost = true;
        let lacked = format!("no entry at index {index}");
        let remembered = record.position;
        report_loss(self.me, peer, &remembered, &lacked);
        self.on_verdict();
        Err(UntrustedPeer::Lost(peer))
    }

    pub(crate) fn is_lost(&self, peer: NodeId) -> bool {
        self.remembered_of_lost(peer).is_some()
    }

    /// Returns the position that a peer had acknowledged before its disk lost data. Returns `None` if
    /// the peer is not lost.
    pub(crate) fn remembered_of_lost(&self, peer: NodeId) -> Option<DiskPosition> {
        let record = self
            .remembered
            .peers
            .get(&peer)
            .filter(|record| record.lost);
        record.map(|record| record.position)
    }

    /// Records that this node is lost, because `peer` reports that this node lacks what it had
    /// acknowledged.
    pub(crate) fn mark_self_lost(&mut self, peer: NodeId, remembered: &DiskPosition) {
        if self.remembered.own_loss.is_some() {
            return;
        }
        let why = format!(
            "node {peer} remembers of this node: {remembered}; this process began with: {}. Its \
             disk was wiped or rolled back, or another process ran under its id on a copy of its \
             folder: stop it and replace it",
            self.start
        );
        tracing::error!(
            node = self.me,
            why,
            advice = HOW_TO_REPLACE,
            "this node neither votes nor leads"
        );
        self.remembered.own_loss = Some(why);
        self.on_verdict();
    }

    /// Returns why this node itself is lost, if it is. A lost node does not vote, lead or acknowledge.
    pub(crate) fn own_loss(&self) -> Option<&str> {
        self.remembered.own_loss.as_deref()
    }

    /// Returns the contents to write to `peers.json`, if they have changed since the last call.
    pub(crate) fn take_changed(&mut self) -> Option<Remembered> {
        std::mem::take(&mut self.changed).then(|| self.remembered.clone())
    }

    /// Whether a verdict (verified or lost) has been reached on any process since the last call. A
    /// verdict should be stored at once.
    pub(crate) fn take_verdict(&mut self) -> bool {
        std::mem::take(&mut self.has_verdict)
    }

    fn on_verdict(&mut self) {
        self.changed = true;
        self.has_verdict = true;
    }

    /// Returns the peer's record if `process` is its verified process. Delayed messages of an
    /// earlier process do not count, because the verdict on the current process did not take them
    /// into account.
    fn verified(
        &mut self,
        peer: NodeId,
        process: ProcessId,
    ) -> Result<&mut PeerRecord, UntrustedPeer> {
        match self.remembered.peers.get_mut(&peer) {
            Some(record) if record.lost => Err(UntrustedPeer::Lost(peer)),
            Some(record) if record.process == Some(process) => Ok(record),
            Some(_) | None => Err(UntrustedPeer::Unverified(peer)),
        }
    }
}

fn report_loss(node: NodeId, peer: NodeId, remembered: &DiskPosition, has: &str) {
    tracing::error!(
        node,
        peer,
        %remembered,
        has,
        advice = HOW_TO_REPLACE,
        "a peer has lost what it had acknowledged: its disk was wiped or rolled back, or another \
         process ran under its id on a copy of its folder; stop it and replace it"
    );
}
