//! The history of grants as a Merkle log, and its audit. Nothing here reads a clock, a disk or the
//! network.
//!
//! The state machine appends a [`Leaf`] whenever a grant begins or ends. A majority of the nodes
//! signs the log's root, in a [`Checkpoint`]. An archive has a run of leaves and the checkpoint after
//! them, and [`audit`] checks archives against a pin. Each restore begins a new log. The API,
//! messages and the manual call a leaf an "entry" of the history.
//!
//! | Subject | File | Holds |
//! | --- | --- | --- |
//! | The log | `leaf.rs` | [`Leaf`] and its bytes. |
//! | | `block.rs` | [`Block`]: a run of leaves, as nodes store and exchange it. |
//! | | `tree.rs` | [`Edge`]: all of the tree that appending needs. Roots and proofs (RFC 6962). |
//! | | `query.rs` | [`Query`]: which grants a reader asks for. |
//! | Signed roots | `checkpoint.rs` | [`Checkpoint`]: the text that nodes and witnesses sign (C2SP). |
//! | | `note.rs` | [`Note`]: that text with its signatures. Their keys. |
//! | The audit | `archive.rs` | An archive's format, and the proof that the nodes signed it. |
//! | | `audit.rs` | [`audit`], and when it needs a second pass. |
//! | | `audit/pass.rs` | Each archive continues the earlier ones: no fork, no hole, no shortening. |
//! | | `audit/rules.rs` | Within one log: rising epochs, and one holder at a time. |
//! | | `audit/rivals.rs` | Across a restore: one holder at a time. |
//! | | `audit/log.rs` | [`AuditedLog`]: the result for one log. |
//! | | `error.rs` | [`ArchiveError`]: why an audit fails. |
//! | Tests | `tests.rs`, `tests/` | Signed sample archives, and the tests by subject. |

mod archive;
mod audit;
mod block;
mod checkpoint;
mod error;
mod leaf;
mod note;
mod query;
#[cfg(test)]
mod tests;
mod tree;

pub use archive::{ARCHIVE_FORMAT, Head, SignedHead, append_line};
pub use audit::{AuditedLog, audit};
pub use block::{Appender, BLOCK_LEAVES, Block};
pub use checkpoint::{Checkpoint, origin};
pub use error::{ArchiveError, BrokenRule, GrantFault, HeadError, RivalGrant};
pub use leaf::{BackupEnd, Cause, EndedGrant, Leaf, LoggedGrant, start_ms};
pub use note::{Note, NoteKey};
pub use query::{Query, Scopes};
pub use tree::{Edge, Hash, consistency_proof};
