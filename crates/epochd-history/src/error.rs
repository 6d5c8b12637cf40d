//! Why an archive fails its audit.

use std::fmt;

use epoch_core::{BundleError, TrustError};

/// Why an archive fails its audit. In the messages, "it" is the archive.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each message describes its variant and fields")]
pub enum ArchiveError {
    #[error("it cannot be read: {0}")]
    Unreadable(#[from] std::io::Error),
    #[error("it does not begin with the head of an archive: {0}")]
    Head(HeadError),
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
    Rule {
        number: u64,
        line: u64,
        why: BrokenRule,
    },
    #[error(
        "the old cluster ran on after a restore, and the archives show two holders at once of {scope:?}: {old}, and {new}"
    )]
    TwoHolders {
        scope: String,
        old: Box<RivalGrant>,
        new: Box<RivalGrant>,
    },
    #[error(
        "the old cluster ran on after a restore, and the archives cannot rule out two holders at once of {scope:?}: {old}, which has no end in them, and {new}"
    )]
    UnendedRival {
        scope: String,
        old: Box<RivalGrant>,
        new: Box<RivalGrant>,
    },
}

// Implemented by hand, because `#[from]` would also make the error the source, and the message
// already includes it.
impl From<HeadError> for ArchiveError {
    fn from(error: HeadError) -> Self {
        Self::Head(error)
    }
}

/// What is wrong with an archive's first line.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each message describes its variant")]
pub enum HeadError {
    #[error("it is empty")]
    Empty,
    #[error("it is compressed, or not in UTF-8")]
    NotText,
    #[error(transparent)]
    Json(serde_json::Error),
    #[error(transparent)]
    Bundle(BundleError),
    #[error("the checkpoint is not a signed note")]
    NotANote,
    #[error("its bundles are for the origin {0}")]
    OtherOrigin(String),
    #[error("`edge` does not fit `first`")]
    Edge,
}

/// What is wrong with a leaf that a correct cluster could not have logged.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each message describes its variant")]
pub enum BrokenRule {
    #[error("exactly entry 0 must be `begun`")]
    MisplacedBegun,
    #[error("the time goes back")]
    TimeGoesBack,
    #[error("{fault} (scope {scope:?}, epoch {epoch})")]
    Grant {
        fault: GrantFault,
        scope: String,
        epoch: u64,
    },
}

/// How a grant or its end contradicts the other leaves of its scope.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each message describes its variant")]
pub enum GrantFault {
    #[error("two holders at once")]
    AlreadyHeld,
    #[error("the epoch does not rise")]
    EpochDoesNotRise,
    #[error("the end does not match the held grant")]
    OtherGrantHeld,
    #[error("a grant ends that is not held")]
    NotHeld,
}

/// One of two overlapping grants of a scope, in different logs.
#[derive(Debug)]
pub struct RivalGrant {
    /// The grant's holder.
    pub holder: String,
    /// The grant's epoch.
    pub epoch: u64,
    /// The name of the grant's log.
    pub origin: String,
}

impl fmt::Display for RivalGrant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:?} with epoch {} of {}",
            self.holder, self.epoch, self.origin
        )
    }
}
