//! Holds what this node remembers of one peer, and verifies each of that peer's processes.
//!
//! Invariant: at most one process of a peer is verified, and a new one is judged only when two
//! conditions hold:
//!
//! - The new process has echoed a mark from after the last verdict. Otherwise a delayed handshake
//!   of an earlier process would be compared with what later ones acknowledged, and a healthy node
//!   would be declared lost.
//! - The verified process has stopped answering. Otherwise two processes on copies of one folder
//!   could take turns, and vote twice.

use serde::{Deserialize, Serialize};

use crate::timing::ENDED_AFTER_HANDSHAKES;
use crate::types::{DiskPosition, ProcessId};

/// One peer's record in `peers.json`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PeerRecord {
    /// The peer's verified process. It is stored with the position, so that this node does not judge
    /// the same process again after this node's own restart. That second verdict would compare the
    /// process's starting position with entries that it acknowledged only after it started.
    pub(super) process: Option<ProcessId>,
    /// The highest position that verified processes have acknowledged or sent.
    pub(super) position: DiskPosition,
    /// Whether the peer is lost. This is permanent: the node must be replaced under a new id.
    pub(super) lost: bool,
    /// This node's own handshake sequence number (mark) at the time when it last judged a process of
    /// this peer.
    #[serde(skip)]
    judged_at: u64,
    /// The latest mark (sequence number) received from the peer, and the process that sent it. This
    /// node's handshakes echo the mark.
    #[serde(skip)]
    pub(super) echoed: Option<(ProcessId, u64)>,
    /// How many handshakes this node has sent since it last received a handshake from the verified
    /// process. This is a count and not a time, because time also passes while this process is paused,
    /// even if the peer's process is running normally.
    #[serde(skip)]
    pub(super) unanswered: u32,
    /// Another process of the peer, which was not judged because the verified process is still alive.
    #[serde(skip)]
    contender: Option<ProcessId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HandshakeResult {
    Unchanged,
    /// A new process whose disk has everything that earlier ones acknowledged.
    Verified,
    /// A new process whose disk lacks something that earlier ones acknowledged.
    Lost,
    /// Both the verified process and another one are alive, so two processes run under one node id.
    Duplicate,
}

impl PeerRecord {
    /// Judges an unknown process against what the peer's earlier processes acknowledged. `echo` is the
    /// latest of this node's marks that the unknown process has received, and `last_mark` is the latest
    /// mark that this node has issued.
    pub(super) fn on_handshake(
        &mut self,
        process: ProcessId,
        start: DiskPosition,
        echo: Option<u64>,
        last_mark: u64,
    ) -> HandshakeResult {
        if self.lost {
            return HandshakeResult::Unchanged;
        }
        if self.process == Some(process) {
            self.unanswered = 0;
            return match self.contender.take() {
                Some(_) => HandshakeResult::Duplicate,
                None => HandshakeResult::Unchanged,
            };
        }
        if echo <= Some(self.judged_at) {
            return HandshakeResult::Unchanged;
        }
        if self.process.is_some() && self.unanswered < ENDED_AFTER_HANDSHAKES {
            self.contender = Some(process);
            return HandshakeResult::Unchanged;
        }
        self.contender = None;
        self.judged_at = last_mark;
        if start < self.position {
            self.lost = true;
            return HandshakeResult::Lost;
        }
        self.process = Some(process);
        self.unanswered = 0;
        HandshakeResult::Verified
    }
}
