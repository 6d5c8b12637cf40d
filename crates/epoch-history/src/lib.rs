//! The history of grants as a Merkle log. Nothing here reads a clock, a disk or the network.
//!
//! - [`Leaf`]: one leaf. A [`Block`] is a run of them, and a [`Query`] selects grants.
//! - [`Edge`]: all of the tree that appending needs. It gives roots and proofs (RFC 6962).
//! - [`Checkpoint`]: a root as nodes and witnesses sign it (C2SP). A [`Note`] adds the signatures.
//! - [`Head`]: the first line of an archive. [`audit`] checks archives against a pin.

mod archive;
mod audit;
mod block;
mod checkpoint;
mod error;
mod leaf;
mod note;
mod query;
mod rivals;
mod rules;
#[cfg(test)]
mod tests;
mod tree;

pub use archive::{ARCHIVE_FORMAT, Head, SignedHead, append_line};
pub use audit::{AuditedLog, audit};
pub use block::{Appender, BLOCK_LEAVES, Block};
pub use checkpoint::{Checkpoint, origin};
pub use error::ArchiveError;
pub use leaf::{BackupEnd, Cause, EndedGrant, Leaf, LoggedGrant, start_ms};
pub use note::{Note, NoteKey};
pub use query::{Query, Scopes};
pub use tree::{Edge, Hash, consistency_proof};
