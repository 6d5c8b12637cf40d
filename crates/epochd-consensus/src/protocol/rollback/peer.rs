//! What is remembered of one peer, and how each of its processes is verified.
//!
//! Invariant: at most one process of a peer is verified, and a new one is judged only when two
//! conditions hold:
//!
//! - It has echoed a mark from after the last verdict. Otherwise a delayed handshake of an earlier
//!   process would be compared with what later ones acknowledged, and a healthy node would be
//!   declared lost.
//! - The verified process has stopped answering. Otherwise two processes on copies of one folder
//!   could take turns, and vote twice.

use serde::{Deserialize, Serialize};

use crate::timing::ENDED_AFTER_HANDSHAKES;
use crate::types::{DiskPosition, ProcessId};

/// One peer's record in `peers.json`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PeerRecord {
    /// The verified process. Stored with the position, so that after this node's restart the same
    /// process is not judged against what it has acknowledged since its own start.
    pub(super) process: Option<ProcessId>,
    /// The highest position that verified processes have acknowledged or sent.
    pub(super) position: DiskPosition,
    /// Permanent: the node must be replaced under a new id.
    pub(super) lost: bool,
    /// This node's own mark at the time of the last verdict.
    #[serde(skip)]
    judged_at: u64,
    /// The latest mark received from the peer, and from which process. Handshakes echo it.
    #[serde(skip)]
    pub(super) echoed: Option<(ProcessId, u64)>,
    /// Handshakes sent since the last one from the verified process. A count and not a time,
    /// because this process may have been paused while the other one ran.
    #[serde(skip)]
    pub(super) unanswered: u32,
    /// A process that was not judged because the verified one is alive.
    #[serde(skip)]
    contender: Option<ProcessId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HandshakeResult {
    Unchanged,
    /// A new process whose disk has everything that earlier ones acknowledged.
    Verified,
    /// A new process whose disk lacks some of that.
    Lost,
    /// The verified process is alive, and so was another one: two run under one node id.
    Duplicate,
}

impl PeerRecord {
    /// Judges an unknown process against what earlier ones acknowledged. `echo` is the latest of
    /// this process's marks that it has received, and `last_mark` the latest one issued.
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
