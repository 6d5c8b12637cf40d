//! Making a read current: by a leadership check on the leader, and by Raft's read index on any node.

pub mod catch_up;
pub(crate) mod leadership_checks;
