//! Detects peers whose disk was wiped or rolled back, by remembering their votes and logs in
//! `peers.json`. Such a node is *lost*: it could vote twice in a term, or contradict an earlier
//! acknowledgement.
//!
//! Architecture invariant: no message of a peer's process reaches openraft before that process is
//! verified, and an acknowledgement is recorded here before it is counted.

mod peer;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use epoch_core::NodeId;
use epoch_store::{RealFs, write_sealed};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use self::peer::{HandshakeResult, PeerRecord};
use super::json_file::{self, JsonFileError};
use super::types::{DiskPosition, LeaderId, LogId, ProcessId};
use super::voters::Voters;

const FORMAT: u32 = 1;
pub(super) const PEERS_FILE: &str = "peers.json";
/// A peer takes about 300 bytes.
const PEERS_BYTES_MAX: usize = 1 << 20;
/// Bounds the node ids remembered, so that invented ones cannot fill the memory and the file.
const PEERS_MAX: usize = 1_024;
/// How often changes are written. What a crash forgets matters only if a peer's disk is rolled back
/// within the same second.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);

const IF_DAMAGED: &str = ". If you remove it instead, this node forgets what its peers have \
                          acknowledged: do that only if no other disk was wiped or rolled back";

/// Why `peers.json` cannot be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PeersFileError {
    #[error(transparent)]
    PeersFile(#[from] JsonFileError),
    #[error("{} has format {found}, this version reads {FORMAT}: use the version that wrote it", .path.display())]
    Format { path: PathBuf, found: u32 },
}

/// Why a peer's message is ignored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UntrustedPeer {
    #[error("the process of node {0} is not verified yet")]
    Unverified(NodeId),
    #[error("node {0} has lost what it had acknowledged: replace it under a new node id")]
    Lost(NodeId),
}

/// The part of a ping that verifies a process.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Handshake {
    pub(crate) start: DiskPosition,
    pub(crate) mark: u64,
    /// The latest mark that the sender has received from the receiver, and from which process.
    pub(crate) echoed: Option<(ProcessId, u64)>,
}

/// Shared by the transport, the peer service and [`super::Liveness`].
#[derive(Debug, Clone)]
pub(crate) struct RollbackDetector(Arc<DetectorShared>);

#[derive(Debug)]
struct DetectorShared {
    me: NodeId,
    process: ProcessId,
    start: DiskPosition,
    path: PathBuf,
    inner: Mutex<DetectorState>,
    /// Wakes the writer, so that a verdict is stored at once.
    urgent: Notify,
}

#[derive(Debug)]
struct DetectorState {
    marks: u64,
    file: PeersFile,
    changed: bool,
    /// Peers that have been logged as running twice.
    twice: BTreeSet<NodeId>,
}

/// `peers.json`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct PeersFile {
    format: u32,
    /// Why this node itself is lost, if it is.
    own_loss: Option<String>,
    peers: BTreeMap<NodeId, PeerRecord>,
}

impl RollbackDetector {
    /// Reads `peers.json`, if there is one. `start` is what was on the disk when `process` started.
    pub(crate) fn open(
        folder: &Path,
        me: NodeId,
        process: ProcessId,
        start: DiskPosition,
    ) -> Result<Self, PeersFileError> {
        let path = folder.join(PEERS_FILE);
        let file = json_file::read(&path, PEERS_BYTES_MAX, IF_DAMAGED)?.unwrap_or(PeersFile {
            format: FORMAT,
            own_loss: None,
            peers: BTreeMap::new(),
        });
        if file.format != FORMAT {
            let found = file.format;
            return Err(PeersFileError::Format { path, found });
        }
        if let Some(why) = &file.own_loss {
            tracing::error!(node = me, why, "this node neither votes nor leads");
        }
        Ok(Self(Arc::new(DetectorShared {
            me,
            process,
            start,
            path,
            inner: Mutex::new(DetectorState {
                marks: 0,
                file,
                changed: false,
                twice: BTreeSet::new(),
            }),
            urgent: Notify::new(),
        })))
    }

    fn lock(&self) -> MutexGuard<'_, DetectorState> {
        self.0.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn me(&self) -> NodeId {
        self.0.me
    }

    pub(crate) fn process(&self) -> ProcessId {
        self.0.process
    }

    /// Acts as if the verified process of `peer` had been silent for long enough to count as ended.
    #[cfg(test)]
    pub(crate) fn assume_ended(&self, peer: NodeId) {
        for _ in 0..peer::SILENCE {
            self.next_handshake(peer);
        }
    }

    /// This process's next handshake to `peer`, with a new mark.
    pub(crate) fn next_handshake(&self, peer: NodeId) -> Handshake {
        let mut inner = self.lock();
        inner.marks += 1;
        let mark = inner.marks;
        let mut known = inner.file.peers.get_mut(&peer);
        if let Some(known) = &mut known {
            known.unanswered = known.unanswered.saturating_add(1);
        }
        Handshake {
            start: self.0.start,
            mark,
            echoed: known.and_then(|known| known.echoed),
        }
    }

    /// Handles a handshake from a process of `peer`.
    pub(crate) fn on_handshake(&self, peer: NodeId, process: ProcessId, message: Handshake) {
        let mut inner = self.lock();
        let marks = inner.marks;
        let peers = &mut inner.file.peers;
        if !peers.contains_key(&peer) && peers.len() >= PEERS_MAX {
            return;
        }
        let known = peers.entry(peer).or_default();
        known.echoed = Some((process, message.mark));
        let echo = message.echoed.filter(|(of, _)| *of == self.0.process);
        let verdict = known.on_handshake(process, message.start, echo.map(|(_, mark)| mark), marks);
        let remembered = known.position;
        match verdict {
            HandshakeResult::Unchanged => return,
            HandshakeResult::Twice => {
                if inner.twice.insert(peer) {
                    tracing::error!(
                        node = self.0.me,
                        peer,
                        "two processes run under this node id: stop the one on the copied folder, \
                         which has no say"
                    );
                }
                return;
            }
            HandshakeResult::Verified => {
                tracing::debug!(node = self.0.me, peer, "peer verified");
            }
            HandshakeResult::Lost => {
                report_loss(self.0.me, peer, &remembered, &message.start.to_string());
            }
        }
        inner.changed = true;
        self.0.urgent.notify_one();
    }

    /// Checks that a peer's process is verified, and that the peer is not lost.
    pub(crate) fn admit(&self, peer: NodeId, process: ProcessId) -> Result<(), UntrustedPeer> {
        self.lock().verified(peer, process).map(drop)
    }

    /// Records that a peer's process has acknowledged `last` under `vote`, or has sent it as
    /// leader. Fails like [`Self::admit`]; the message must then be ignored.
    ///
    /// A requested or granted vote is recorded without a log id. The candidate may still truncate
    /// that log once it leads, and the peer would then wrongly count as lost.
    pub(crate) fn record(
        &self,
        peer: NodeId,
        process: ProcessId,
        vote: LeaderId,
        last: Option<LogId>,
    ) -> Result<(), UntrustedPeer> {
        let mut inner = self.lock();
        let known = inner.verified(peer, process)?;
        let vote = Some(vote);
        let position = DiskPosition { vote, last };
        if position > known.position {
            known.position = position;
            inner.changed = true;
        }
        Ok(())
    }

    /// The known positions of the other voters' verified processes.
    pub(crate) fn positions_of(&self, voters: &Voters) -> Vec<(NodeId, ProcessId, DiskPosition)> {
        let inner = self.lock();
        let peers = inner.file.peers.iter();
        let voters = peers.filter(|(node, _)| voters.contains(**node));
        let reached = voters.filter_map(|(node, peer)| Some((*node, peer.process?, peer.position)));
        reached.collect()
    }

    /// Records a position that a verified peer reports, its own or another node's. It counts only
    /// if `process` is verified here too: a later process may rightly have started with less.
    ///
    /// Under this node's own leadership only acknowledgements count. Otherwise
    /// [`Self::record_conflict`] would declare a peer lost for an answer sent before it had the
    /// entry.
    pub(crate) fn record_gossip(&self, node: NodeId, process: ProcessId, position: DiskPosition) {
        if let Some(vote) = position.vote.filter(|vote| vote.node_id != self.0.me) {
            let _counts = self.record(node, process, vote, position.last);
        }
    }

    /// Records that a peer's process, under `vote`, lacks the entry at `index`. If it had
    /// acknowledged that entry under the same vote, it is lost. openraft must not see that answer:
    /// it would stop this leader for the follower's reverted log. Fails like [`Self::admit`].
    pub(crate) fn record_conflict(
        &self,
        peer: NodeId,
        process: ProcessId,
        vote: LeaderId,
        index: u64,
    ) -> Result<(), UntrustedPeer> {
        let mut inner = self.lock();
        let known = inner.verified(peer, process)?;
        let acknowledged = known.position.last.map(|last| last.index);
        if known.position.vote != Some(vote) || acknowledged < Some(index) {
            return Ok(());
        }
        known.lost = true;
        let lacked = format!("no entry at index {index}");
        report_loss(self.0.me, peer, &known.position, &lacked);
        inner.changed = true;
        self.0.urgent.notify_one();
        Err(UntrustedPeer::Lost(peer))
    }

    pub(crate) fn is_lost(&self, peer: NodeId) -> bool {
        self.remembered_of_lost(peer).is_some()
    }

    /// What a lost peer had acknowledged; `None` if it is not lost.
    pub(crate) fn remembered_of_lost(&self, peer: NodeId) -> Option<DiskPosition> {
        let inner = self.lock();
        let known = inner.file.peers.get(&peer).filter(|known| known.lost);
        known.map(|known| known.position)
    }

    /// `peer` reports that this node has lost what it had acknowledged.
    pub(crate) fn mark_self_lost(&self, peer: NodeId, remembered: &DiskPosition) {
        let mut inner = self.lock();
        if inner.file.own_loss.is_some() {
            return;
        }
        let why = format!(
            "node {peer} remembers of this node: {remembered}; this process began with: {}. Its \
             disk was wiped or rolled back, or another process ran under its id on a copy of its \
             folder: stop it and replace it under a new node id",
            self.0.start
        );
        tracing::error!(node = self.0.me, why, "this node neither votes nor leads");
        inner.file.own_loss = Some(why);
        inner.changed = true;
        self.0.urgent.notify_one();
    }

    /// Why this node itself is lost, if it is. It then does not vote, lead or acknowledge.
    pub(crate) fn own_loss(&self) -> Option<String> {
        self.lock().file.own_loss.clone()
    }

    pub(crate) fn is_self_lost(&self) -> bool {
        self.lock().file.own_loss.is_some()
    }

    /// Keeps `peers.json` up to date. Never returns.
    pub(crate) async fn persist(&self) {
        loop {
            // Verdicts are written at once, other changes after the interval.
            let urgent = tokio::time::timeout(WRITE_INTERVAL, self.0.urgent.notified());
            let _elapsed = urgent.await;
            let detector = self.clone();
            let written = tokio::task::spawn_blocking(move || detector.write_if_changed()).await;
            let written = written.unwrap_or_else(|error| Err(io::Error::other(error)));
            if let Err(error) = written {
                let path = self.0.path.display();
                crate::fatal::stop(&format!("{path} cannot be written: {error}"));
            }
        }
    }

    /// Blocks.
    fn write_if_changed(&self) -> io::Result<()> {
        let json = {
            let mut inner = self.lock();
            if !std::mem::take(&mut inner.changed) {
                return Ok(());
            }
            serde_json::to_string_pretty(&inner.file)?
        };
        write_sealed(&RealFs, &self.0.path, &json)
    }
}

impl DetectorState {
    /// The peer's record, if messages of `process` count. Delayed ones of an earlier process do not:
    /// the verdict on the current one did not take them into account.
    fn verified(
        &mut self,
        peer: NodeId,
        process: ProcessId,
    ) -> Result<&mut PeerRecord, UntrustedPeer> {
        match self.file.peers.get_mut(&peer) {
            Some(known) if known.lost => Err(UntrustedPeer::Lost(peer)),
            Some(known) if known.process == Some(process) => Ok(known),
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
        "a peer has lost what it had acknowledged: its disk was wiped or rolled back, or another \
         process ran under its id on a copy of its folder; stop it and replace it under a new \
         node id"
    );
}
