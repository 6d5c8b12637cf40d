//! Why an archive fails its audit.

use epoch_core::TrustError;

/// Why an archive fails its audit. In the messages, "it" is the archive.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each message describes its variant and fields")]
pub enum ArchiveError {
    #[error("it cannot be read: {0}")]
    Unreadable(#[from] std::io::Error),
    #[error("it does not begin with the head of an archive: {0}")]
    Head(String),
    #[error("its format is {0:?}, which this version cannot read")]
    Format(String),
    #[error("line {line} is not an entry: {why}")]
    Line { line: u64, why: serde_json::Error },
    #[error("its trust bundles do not lead from the pin: {0}")]
    Untrusted(TrustError),
    #[error("its trust bundles are older than the previous archive's, or do not continue them")]
    OtherChain(#[source] TrustError),
    #[error("its checkpoint is signed by {found} of the {needed} nodes that bundle {bundle} needs")]
    TooFewNodes {
        found: usize,
        needed: usize,
        bundle: u64,
    },
    #[error("its log has {found} entries, but the nodes signed {signed}")]
    Count { found: u64, signed: u64 },
    #[error("its entries do not hash to the signed root, so some were changed or reordered")]
    Root,
    #[error(
        "the log was shortened: it has {size} entries, and the previous archive's had {before}"
    )]
    Shortened { size: u64, before: u64 },
    #[error("the log has forked: the nodes signed two versions of its first {0} entries")]
    Forked(u64),
    #[error("the log has forked: its first {0} entries differ from those of the restored backup")]
    OtherBackup(u64),
    #[error("consistency is not provable: entries {first} to {last} of {origin} are in no archive")]
    Hole {
        origin: String,
        first: u64,
        last: u64,
    },
    #[error("consistency is not provable: its log names no backup of an earlier archive's log")]
    Unrelated,
    #[error("the nodes signed a log that breaks a rule at entry {number}, line {line}: {why}")]
    Rule { number: u64, line: u64, why: String },
    #[error(
        "the old cluster ran on after a restore, and the archives show two holders at once of {scope:?}: {old}, and {new}"
    )]
    TwoHolders {
        scope: String,
        old: String,
        new: String,
    },
    #[error(
        "the old cluster ran on after a restore, and the archives cannot rule out two holders at once of {scope:?}: {old}, which has no end in them, and {new}"
    )]
    UnendedRival {
        scope: String,
        old: String,
        new: String,
    },
}
