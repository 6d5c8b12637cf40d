//! Refuses the peers that cannot read [`Format::LOWEST_SERVED`].
//!
//! Invariant: from its first ping on, an outdated process gets no Raft message, and every message from
//! it is refused. So it neither votes nor acknowledges, even if this node had verified it before this
//! node's own upgrade. A leader relies on that when it raises a low format without asking every member:
//! the quorum that commits the raise can read it.
//!
//! Only an introduction names the formats that a process reads. So the process is remembered, and its
//! other messages are refused too. An upgraded node has another process.

use std::collections::BTreeMap;
use std::sync::Arc;

use epoch_core::NodeId;
use epoch_proto::raft::Introduction;
use epochd_machine::Format;
use parking_lot::Mutex;
use tonic::Status;

use crate::types::ProcessId;

/// A peer's program is too old to run beside this one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "node {0} runs a release before 0.2.0, which cannot run beside this version: stop all nodes, and \
     upgrade them together (upgrade step \"Stop a cluster older than 0.2.0\" in the changelog of 0.3.0)"
)]
pub struct OutdatedPeer(NodeId);

impl From<OutdatedPeer> for Status {
    fn from(outdated: OutdatedPeer) -> Self {
        Self::permission_denied(outdated.to_string())
    }
}

/// The peers whose last introduction was of an outdated process, each with that process.
#[derive(Debug, Clone, Default)]
pub(crate) struct OutdatedPeers(Arc<Mutex<BTreeMap<NodeId, ProcessId>>>);

impl OutdatedPeers {
    /// Checks the sender of a message. Pass the message's introduction, if it has one.
    pub(crate) fn check_sender(
        &self,
        peer: NodeId,
        process: ProcessId,
        introduction: Option<&Introduction>,
    ) -> Result<(), OutdatedPeer> {
        let mut outdated = self.0.lock();
        if let Some(formats) = introduction.and_then(|message| message.formats) {
            match formats.highest < u32::from(Format::LOWEST_SERVED.0) {
                true => outdated.insert(peer, process),
                false => outdated.remove(&peer),
            };
        }
        match outdated.get(&peer) == Some(&process) {
            true => Err(OutdatedPeer(peer)),
            false => Ok(()),
        }
    }

    /// Checks the receiver of a message, by its last known process.
    pub(crate) fn check_receiver(&self, peer: NodeId) -> Result<(), OutdatedPeer> {
        match self.0.lock().contains_key(&peer) {
            true => Err(OutdatedPeer(peer)),
            false => Ok(()),
        }
    }
}
