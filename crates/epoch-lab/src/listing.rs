//! What a drill records of the nodes' history of grants.

use std::fmt;

use epoch_core::{Epoch, Incarnation, Position, Scope};
use serde::{Deserialize, Serialize};

/// A grant as a node lists it. A drill's acquires carry their session's hash as metadata.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the fields are those of the API")]
pub struct ListedGrant {
    pub scope: Scope,
    pub epoch: Epoch,
    pub holder: String,
    pub principal: Option<String>,
    pub metadata: String,
    pub position: Position,
    pub end_ms: Option<u64>,
    pub cause: Option<String>,
}

impl ListedGrant {
    /// Returns the cause of the grant's end, or `held` if it has not ended.
    pub(crate) fn state(&self) -> &str {
        self.cause.as_deref().unwrap_or("held")
    }
}

impl fmt::Display for ListedGrant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "epoch {} of {} ", self.epoch, self.scope)?;
        write!(
            f,
            "for {} at {}: {}",
            self.holder,
            self.position,
            self.state()
        )
    }
}

/// A backup that a drill has restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredBackup {
    /// The incarnation that made the backup.
    pub incarnation: Incarnation,
    /// The backup contains no log entry after this index.
    pub index: u64,
    /// When the backup was requested.
    pub sent_us: u64,
    /// When the backup had been received.
    pub returned_us: u64,
}
