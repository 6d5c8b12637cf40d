//! Checkpoints, as c2sp.org/tlog-checkpoint defines them.

use std::fmt;

use epoch_core::{ClusterId, Incarnation};

use crate::Hash;

/// Returns the name of an incarnation's log. In the log's checkpoints, every node's key has this name
/// too. A checkpoint's text begins with this name, and no JWS does, so the signature of a checkpoint
/// cannot be passed off as the signature of a certificate.
#[must_use]
pub fn origin(cluster: ClusterId, incarnation: Incarnation) -> String {
    format!("epochd/{cluster}/{incarnation}")
}

/// A log's size and root. It displays as the text that is signed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Checkpoint {
    /// The name of the log.
    pub origin: String,
    /// How many leaves the log has.
    pub size: u64,
    /// The root hash of the log's leaves.
    pub root: Hash,
}

impl fmt::Display for Checkpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}\n{}\n{}", self.origin, self.size, self.root)
    }
}
