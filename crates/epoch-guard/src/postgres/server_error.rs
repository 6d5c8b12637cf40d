//! Extracts the PostgreSQL server's error from an error of `sqlx` or `tokio-postgres`.

use std::error::Error;

/// The fields of an error that the server sent.
#[derive(Debug, Clone, Copy)]
pub(super) struct ServerError<'a> {
    pub(super) code: &'a str,
    pub(super) message: &'a str,
    pub(super) detail: Option<&'a str>,
}

impl<'a> ServerError<'a> {
    /// Looks through `error` and its sources.
    pub(super) fn find(error: &'a (dyn Error + 'static)) -> Option<Self> {
        #[cfg(feature = "sqlx")]
        if let Some(found) = from_sqlx(error) {
            return Some(found);
        }
        #[cfg(feature = "tokio-postgres")]
        if let Some(found) = from_tokio_postgres(error) {
            return Some(found);
        }
        Self::find(error.source()?)
    }

    /// Whether the error is a serialization failure or a deadlock.
    pub(super) fn is_conflict(self) -> bool {
        matches!(self.code, "40001" | "40P01")
    }
}

#[cfg(feature = "sqlx")]
fn from_sqlx<'a>(error: &'a (dyn Error + 'static)) -> Option<ServerError<'a>> {
    // The boxed error is the source of `sqlx::Error::Database`, so it is found behind a transparent
    // wrapper too.
    let error = error.downcast_ref::<Box<dyn sqlx::error::DatabaseError>>()?;
    let error = error.try_downcast_ref::<sqlx::postgres::PgDatabaseError>()?;
    Some(ServerError {
        code: error.code(),
        message: error.message(),
        detail: error.detail(),
    })
}

#[cfg(feature = "tokio-postgres")]
fn from_tokio_postgres<'a>(error: &'a (dyn Error + 'static)) -> Option<ServerError<'a>> {
    let error = error.downcast_ref::<tokio_postgres::error::DbError>()?;
    Some(ServerError {
        code: error.code().code(),
        message: error.message(),
        detail: error.detail(),
    })
}
