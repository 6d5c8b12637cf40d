//! What is remembered of one peer, and how each of its processes is verified.

use serde::{Deserialize, Serialize};

use crate::timing::ENDED_AFTER_HANDSHAKES;
use crate::types::{DiskPosition, ProcessId};

/// One peer's entry in `peers.json`.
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
    turned_away: Option<ProcessId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HandshakeResult {
    Unchanged,
    /// A new process whose disk has everything that earlier ones acknowledged.
    Verified,
    /// A new process whose disk lacks some of that.
    Lost,
    /// The verified process, after another one was turned away: two run under one node id.
    Twice,
}

impl PeerRecord {
    /// Judges an unknown process against what earlier ones acknowledged. `echo` is the latest of
    /// this process's marks that it has received, and `marks` the latest one issued.
    ///
    /// A delayed handshake of an earlier process must not be judged against what later ones
    /// acknowledged. So a new process has to echo a mark issued after the last verdict, which
    /// proves that it was alive later. The verified process must also have gone silent: of two that
    /// run on copies of one folder, only one counts.
    pub(super) fn on_handshake(
        &mut self,
        process: ProcessId,
        start: DiskPosition,
        echo: Option<u64>,
        marks: u64,
    ) -> HandshakeResult {
        if self.lost {
            return HandshakeResult::Unchanged;
        }
        if self.process == Some(process) {
            self.unanswered = 0;
            return match self.turned_away.take() {
                Some(_) => HandshakeResult::Twice,
                None => HandshakeResult::Unchanged,
            };
        }
        if echo <= Some(self.judged_at) {
            return HandshakeResult::Unchanged;
        }
        if self.process.is_some() && self.unanswered < ENDED_AFTER_HANDSHAKES {
            self.turned_away = Some(process);
            return HandshakeResult::Unchanged;
        }
        self.turned_away = None;
        self.judged_at = marks;
        if start < self.position {
            self.lost = true;
            return HandshakeResult::Lost;
        }
        self.process = Some(process);
        self.unanswered = 0;
        HandshakeResult::Verified
    }
}
