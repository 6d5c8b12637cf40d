//! This file has the advice to an operator whose node's disk is lost or unusable.

/// These sentences end every message about a lost or unusable disk. They cover clusters of any
/// size, because a node without its log does not know the current members.
pub const HOW_TO_REPLACE: &str = "To replace a node, empty its folder (keep a copy), start it with \
    the ticket, and run `epochctl cluster form --replace`. `epochctl member replace` works too. If it \
    is the only node, or a majority is lost, restore a backup instead: `epochd restore --help`";
