//! The guard's errors.

use std::error::Error;

use epoch_core::{Reason, Refusal};
use rusqlite::ErrorCode;

/// Why a guard operation failed.
#[derive(Debug, thiserror::Error)]
pub enum GuardError {
    /// The guard refused the operation. The content is unchanged. If the certificate was above the
    /// fence, the fence was raised anyway.
    #[error("refused ({}): {refusal}", refusal.reason())]
    Refused {
        /// The cause of the refusal.
        refusal: Refusal,
        /// Whether the refusal was written to the table of refusals.
        recorded: bool,
    },
    /// Another writer held the database for longer than the busy timeout. Nothing was changed.
    #[error(
        "the database is locked by another writer ({step}); nothing was changed; try again with the same intent id"
    )]
    Locked {
        /// The operation that failed.
        step: &'static str,
    },
    /// The guard's tables are missing.
    #[error("the database has no guard tables; run SqliteGuard::install once")]
    NotInstalled,
    /// The guard's tables have a later version than this software supports.
    #[error(
        "the guard tables are of version {found}, this software knows up to {known}; use a newer version"
    )]
    Version {
        /// The version in the database.
        found: i64,
        /// The highest supported version.
        known: i64,
    },
    /// The connection is already in a transaction, so the guard could not commit on its own. Or
    /// the call is inside the closure of another write to the same file, and would wait for it.
    #[error(
        "the connection is in a transaction, or this call is inside another write to the same file; end that first, and pass the writes to the guard as one closure"
    )]
    InTransaction,
    /// The business write ended the guard's transaction with `COMMIT` or `ROLLBACK`, or hid an
    /// error that rolled the transaction back. The write may have taken effect, but its intent is
    /// not recorded.
    #[error(
        "the business write ended the guard's transaction; leave BEGIN, COMMIT and ROLLBACK to the guard, return errors that roll back, and check what it wrote"
    )]
    TransactionEnded,
    /// The outcome is too long to be stored for replays. Everything was rolled back.
    #[error(
        "the outcome has {len} bytes, at most {max} are stored; return less; nothing was changed"
    )]
    OutcomeTooLarge {
        /// The outcome's length, in bytes.
        len: usize,
        /// The limit, in bytes.
        max: usize,
    },
    /// The table does not exist, or cannot be protected.
    #[error(
        "the table {table:?} cannot be protected: it is not one of the application's ordinary tables"
    )]
    NotATable {
        /// The table's name.
        table: String,
    },
    /// A row of the guard's tables does not parse.
    #[error(
        "the table {table} holds a row that is not valid ({detail}); restore the database and reseed its fences"
    )]
    Corrupt {
        /// The table's name.
        table: &'static str,
        /// A description of the defect.
        detail: String,
    },
    /// SQLite failed. If the step is `commit`, the outcome is unknown: retry with the same intent
    /// id.
    #[error("SQLite could not {step}; correct the cause and try again with the same intent id")]
    Sqlite {
        /// The operation that failed.
        step: &'static str,
        /// SQLite's error.
        source: rusqlite::Error,
    },
}

impl GuardError {
    /// Converts SQLite's error in this step.
    pub(super) fn at(step: &'static str) -> impl FnOnce(rusqlite::Error) -> Self {
        move |source| match source.sqlite_error_code() {
            Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked) => Self::Locked { step },
            Some(_) | None => Self::Sqlite { step, source },
        }
    }

    /// The stable reason that the API reports for this error.
    #[must_use]
    pub fn reason(&self) -> Reason {
        match self {
            Self::Refused { refusal, .. } => refusal.reason(),
            Self::Locked { .. } => Reason::Overloaded,
            Self::OutcomeTooLarge { .. } => Reason::TooLarge,
            Self::NotInstalled
            | Self::Version { .. }
            | Self::InTransaction
            | Self::TransactionEnded
            | Self::NotATable { .. }
            | Self::Corrupt { .. }
            | Self::Sqlite { .. } => Reason::Internal,
        }
    }

    /// The refusal, if this error is one.
    #[must_use]
    pub fn refusal(&self) -> Option<&Refusal> {
        if let Self::Refused { refusal, .. } = self {
            Some(refusal)
        } else {
            None
        }
    }
}

/// Why a guarded write did not take place.
#[derive(Debug, thiserror::Error)]
pub enum WriteError<E: Error + 'static> {
    /// The guard refused or failed.
    #[error(transparent)]
    Guard(#[from] GuardError),
    /// The business write failed. Everything was rolled back, the fence included. To keep earlier
    /// holders out anyway, call [`SqliteGuard::advance`](super::SqliteGuard::advance).
    #[error("the business write failed; everything was rolled back, the fence included")]
    Business(#[source] E),
}
