//! Why an operation on the ledger has failed.
//!
//! Most messages continue a sentence about the ledger, as in "the ledger is unavailable: its disk
//! is full". Print them with [`error_chain`], which adds their causes.

use std::sync::Arc;

use epoch_core::error_chain;
use epoch_guard::{postgres, sqlite};
use tokio::sync::oneshot::error::RecvError;
use tokio::time::error::Elapsed;

use crate::refusal::Refusal;

pub(super) type Result<T, E = LedgerError> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum LedgerError {
    /// The operation may have taken effect, or may still do so. If a `begin` fails this way, the
    /// gate withdraws the call.
    #[error("the commit was not confirmed")]
    MayHaveCommitted(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error(transparent)]
    Json(#[from] serde_json::Error),

    // Errors of the SQLite ledger.
    #[error("its disk is too slow")]
    QueueFull,
    #[error(transparent)]
    CommitterEnded(#[from] RecvError),
    #[error(transparent)]
    Commit(#[from] CommitError),
    #[error("its disk is full")]
    DiskFull,
    #[error(transparent)]
    FreeSpaceUnknown(rustix::io::Errno),

    // Errors of the PostgreSQL ledger.
    #[error("all connections to PostgreSQL are busy")]
    PoolBusy(#[source] Elapsed),
    #[error("PostgreSQL does not answer")]
    ConnectTimedOut(#[source] Elapsed),
    #[error("cannot connect to PostgreSQL")]
    Connect(#[from] ConnectError),
    #[error(
        "the schema {schema} has no ledger that this role may use, or it needs an upgrade; \
         run `epochctl guard install --database URL --pin PIN --gateway ROLE`"
    )]
    NotInstalled { schema: postgres::Schema },
    #[error(transparent)]
    Guard(postgres::GuardError),
    /// The cluster has not supplied the trust bundles that PostgreSQL lacks.
    #[error(transparent)]
    Bundles(anyhow::Error),
}

impl LedgerError {
    /// Whether PostgreSQL needs newer trust bundles to verify the certificate.
    pub(super) fn needs_bundles(&self) -> bool {
        let Self::Guard(error) = self else {
            return false;
        };
        error.refusal().is_some_and(|refusal| refusal.needs_bundles)
    }
}

impl From<LedgerError> for Refusal {
    fn from(error: LedgerError) -> Self {
        let cause = error_chain(&error);
        Self::not_forwarded(format!("the ledger is unavailable: {cause}"))
    }
}

/// Why a SQLite batch has failed. Each of its jobs gets a copy.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum CommitError {
    #[error("its file was deleted or replaced, or is empty; restore it, and restart the gateway")]
    FileLost,
    #[error(transparent)]
    Sqlite(Arc<sqlite::GuardError>),
}

/// Why one PostgreSQL host cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectError {
    /// Connecting failed. This variant has no `source`, because the message of `sqlx` includes its
    /// cause.
    #[error("{0}")]
    Open(sqlx::Error),
    #[error(transparent)]
    AskIfStandby(sqlx::Error),
    #[error("{host} is a standby")]
    Standby { host: String },
}
