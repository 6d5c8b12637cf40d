//! What the guard needs from a driver.

use std::error::Error;

/// The isolation level of a guarded write. The fence holds at each of them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Isolation {
    /// A write waits for another in the same scope, and then continues.
    #[default]
    ReadCommitted,
    /// A write that has waited fails with [`GuardError::Conflict`](super::GuardError::Conflict).
    RepeatableRead,
    /// Like `RepeatableRead`, but the commit can also fail with a conflict.
    Serializable,
}

/// A connection that is in no transaction. Implement this trait to wrap a driver's connection, for
/// example for tracing or for a pool.
pub trait Connection: Send + 'static {
    /// The driver's error. This error, or one of its sources, must be an error of `tokio-postgres`
    /// or `sqlx`: that is where the guard reads the SQLSTATE.
    type Error: Error + Send + Sync + 'static;
    /// The driver's own transaction.
    type Transaction<'c>: Transaction<Error = Self::Error>;

    /// Begins a transaction. If the returned future is dropped, no transaction may be left open.
    fn begin(
        &mut self,
        isolation: Isolation,
    ) -> impl Future<Output = Result<Self::Transaction<'_>, Self::Error>> + Send;
}

/// An open transaction, which rolls back when it is dropped.
pub trait Transaction: Send {
    /// The driver's error, with the same requirement as [`Connection::Error`].
    type Error: Error + Send + Sync + 'static;

    /// Runs a statement whose parameters are `text`, and returns its one `text` column. It must
    /// work behind a pooler that does not support named statements.
    fn texts(
        &mut self,
        sql: &str,
        parameters: &[Option<&str>],
    ) -> impl Future<Output = Result<Vec<String>, Self::Error>> + Send;

    /// Commits.
    fn commit(self) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Commits if the connection is still in the outermost transaction with this
    /// `pg_current_xact_id()`, and returns whether it did. Otherwise it rolls back. `COMMIT` alone
    /// reports no error if the transaction was aborted or has ended.
    fn commit_if_current(
        mut self,
        id: u64,
    ) -> impl Future<Output = Result<bool, Self::Error>> + Send
    where
        Self: Sized,
    {
        async move {
            let sql = "SELECT coalesce(pg_current_xact_id_if_assigned()::text, '')";
            let current = self.texts(sql, &[]).await;
            if current.as_ref().is_ok_and(|ids| *ids == [id.to_string()]) {
                return self.commit().await.map(|()| true);
            }
            // If the rollback fails, the connection is gone, and the server then rolls back by
            // itself.
            drop(self.rollback().await);
            current.map(|_| false)
        }
    }

    /// Rolls back.
    fn rollback(self) -> impl Future<Output = Result<(), Self::Error>> + Send;
}
