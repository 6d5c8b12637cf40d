//! The guard's errors.

use std::error::Error;

use epoch_core::{Reason, Scope};

use super::refusal::SqlRefusal;
use super::schema::Schema;
use super::server_error::ServerError;

/// Follows the guard's own advice if the guard refuses this client's version.
const VERSION_STEP: &str = r#"; this client needs at least the guard of 0.2.0 (upgrade step "Stop a cluster older than 0.2.0" in the changelog of 0.3.0)"#;

/// Why a guard operation failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum GuardError {
    /// The guard refused. The content is unchanged.
    #[error("{refusal}")]
    Refused {
        /// The cause of the refusal.
        refusal: Box<SqlRefusal>,
        /// Whether the refusal was written to the table of refusals. If not, the fence was not
        /// raised either, whatever [`SqlRefusal::raises_fence`] says.
        recorded: bool,
    },
    /// A serialization failure or a deadlock. Nothing was changed, and a retry can succeed.
    #[error(
        "PostgreSQL ended the transaction ({message}); nothing was changed; try again with the same intent id"
    )]
    Conflict {
        /// PostgreSQL's message.
        message: String,
    },
    /// The guard's schema is missing or incomplete.
    #[error(
        "this database has no guard in the schema {schema}; run `epochctl guard install`, or check the database and the schema's name"
    )]
    NotInstalled {
        /// Where the guard was looked for.
        schema: Schema,
    },
    /// The connection's role may not use the guard.
    #[error(
        "this role may not use the guard ({message}); have the guard's owner run SELECT {schema}.allow('ROLE')"
    )]
    NotAllowed {
        /// The guard's schema.
        schema: Schema,
        /// PostgreSQL's message.
        message: String,
    },
    /// The business write ended the guard's transaction. It may have taken effect, and no outcome
    /// is stored.
    #[error(
        "the business write ended the guard's transaction; leave BEGIN, COMMIT and ROLLBACK to the guard, and check what it wrote"
    )]
    TransactionEnded,
    /// A statement failed earlier in the transaction, and its error was not returned. Nothing was
    /// changed.
    #[error(
        "an earlier statement failed and aborted the transaction; nothing was changed; return that statement's error, or put it in a savepoint"
    )]
    TransactionAborted,
    /// The database sent a challenge, and the cluster gave no answer. Nothing was changed.
    #[error(
        "the database may have lost fences, and the cluster did not confirm the grant; if the grant is lost, stop and save your work"
    )]
    Unanswered {
        /// The error of the call to the cluster.
        source: Box<dyn Error + Send + Sync>,
    },
    /// The driver or the server failed. If the step is `commit`, the outcome is unknown.
    #[error("PostgreSQL could not {step}; correct the cause and try again with the same intent id")]
    Postgres {
        /// The operation that failed.
        step: &'static str,
        /// The driver's error, or why an answer could not be read.
        source: Box<dyn Error + Send + Sync>,
    },
    /// The call was made on another connection, inside the closure of a write to the same scope. It
    /// changed nothing, and the outer write can go on.
    #[error(
        "this call is inside a write that has locked the fence of {scope}, and would wait for it forever; use that write's transaction, or make the call after it"
    )]
    Nested {
        /// The scope of both the call and the outer write.
        scope: Scope,
    },
}

impl GuardError {
    /// Searches the causes of `error` for a refusal or a conflict.
    pub(super) fn find(error: &(dyn Error + 'static)) -> Option<Self> {
        if let Some(refusal) = SqlRefusal::find(error) {
            return Some(Self::Refused {
                refusal: Box::new(refusal),
                recorded: false,
            });
        }
        let conflict = ServerError::find(error).filter(|error| error.is_conflict())?;
        Some(Self::Conflict {
            message: conflict.message.to_owned(),
        })
    }

    /// Converts the error of any step.
    pub(super) fn at(step: &'static str, error: impl Error + Send + Sync + 'static) -> Self {
        Self::find(&error).unwrap_or_else(|| Self::Postgres {
            step,
            source: Box::new(error),
        })
    }

    /// Converts the error of a statement that names nothing but the guard's own objects.
    pub(super) fn in_schema(
        schema: &Schema,
        step: &'static str,
        error: impl Error + Send + Sync + 'static,
    ) -> Self {
        let schema = schema.clone();
        match ServerError::find(&error).map(|error| (error.code, error.message)) {
            // These codes mean that the schema, a function or a table does not exist.
            Some(("3F000" | "42883" | "42P01", _)) => Self::NotInstalled { schema },
            Some(("42501", message)) => Self::NotAllowed {
                schema,
                message: message.to_owned(),
            },
            Some(("25P02", _)) => Self::TransactionAborted,
            _ => Self::at(step, error).with_version_step(),
        }
    }

    fn with_version_step(mut self) -> Self {
        if let Self::Refused { refusal, .. } = &mut self
            && refusal.check == "version"
        {
            refusal.next_step += VERSION_STEP;
        }
        self
    }

    /// Converts the error of a commit that first checks its transaction.
    pub(super) fn at_commit(error: impl Error + Send + Sync + 'static) -> Self {
        match ServerError::find(&error).map(|error| error.code) {
            Some("25P02") => Self::TransactionAborted,
            _ => Self::at("commit", error),
        }
    }

    /// The stable reason that the API reports for this error.
    #[must_use]
    pub fn reason(&self) -> Reason {
        match self {
            Self::Refused { refusal, .. } => refusal.reason,
            Self::Conflict { .. } => Reason::Overloaded,
            Self::NotInstalled { .. } | Self::Unanswered { .. } => Reason::NotReady,
            Self::Nested { .. } => Reason::InvalidArgument,
            Self::NotAllowed { .. } => Reason::PermissionDenied,
            Self::TransactionEnded | Self::TransactionAborted | Self::Postgres { .. } => {
                Reason::Internal
            }
        }
    }

    /// The refusal, if this error is one.
    #[must_use]
    pub fn refusal(&self) -> Option<&SqlRefusal> {
        match self {
            Self::Refused { refusal, .. } => Some(refusal),
            _ => None,
        }
    }

    /// Whether nothing was changed, and the same call can succeed at once.
    #[must_use]
    pub fn retryable(&self) -> bool {
        matches!(self, Self::Conflict { .. })
    }
}

/// Why a guarded write did not take place.
#[derive(Debug, thiserror::Error)]
pub enum WriteError<E: Error + 'static> {
    /// An error of the guard. This variant is also used if a protected table refuses the business
    /// write, or if that write has a conflict.
    #[error(transparent)]
    Guard(#[from] GuardError),
    /// The business write failed. Everything was rolled back, the fence included. To keep earlier
    /// holders out anyway, call [`PostgresGuard::advance`](super::PostgresGuard::advance).
    #[error("the business write failed; everything was rolled back, the fence included")]
    Business(#[source] E),
}

impl<E: Error + 'static> WriteError<E> {
    /// Converts the error of a business write.
    pub(super) fn of_business(error: E) -> Self {
        GuardError::find(&error).map_or(Self::Business(error), Self::Guard)
    }
}
