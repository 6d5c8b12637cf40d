//! What an operator does about a disk that is lost or unusable.

/// The sentences that end every message about such a disk. They cover clusters of any size, because a
/// node without its log does not know the current members.
pub const HOW_TO_REPLACE: &str = "To replace a node, empty its folder (keep a copy), start it with \
    the ticket, and run `epochctl cluster form --replace`. `epochctl member replace` works too. If it \
    is the only node, or a majority is lost, restore a backup instead: `epochd restore --help`";
