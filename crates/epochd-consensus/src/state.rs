//! Applying committed entries to the replicated state.

pub(crate) mod apply;
pub(crate) mod hashes;
pub(crate) mod machine;
pub(crate) mod shared;
