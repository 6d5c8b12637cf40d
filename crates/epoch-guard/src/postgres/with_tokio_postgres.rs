//! The driver `tokio-postgres`.

use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, IsolationLevel};

use super::driver::{Connection, Isolation, Transaction};

/// The name of a setting that does not exist. Reading it fails with this name in the message.
const ENDED: &str = "epochd: the admitted transaction has ended";

impl Connection for Client {
    type Error = tokio_postgres::Error;
    type Transaction<'c> = tokio_postgres::Transaction<'c>;

    async fn begin(&mut self, isolation: Isolation) -> Result<Self::Transaction<'_>, Self::Error> {
        let level = match isolation {
            Isolation::ReadCommitted => IsolationLevel::ReadCommitted,
            Isolation::RepeatableRead => IsolationLevel::RepeatableRead,
            Isolation::Serializable => IsolationLevel::Serializable,
        };
        let builder = self.build_transaction().isolation_level(level);
        builder.start().await
    }
}

impl Transaction for tokio_postgres::Transaction<'_> {
    type Error = tokio_postgres::Error;

    async fn texts(
        &mut self,
        sql: &str,
        parameters: &[Option<&str>],
    ) -> Result<Vec<String>, Self::Error> {
        let mut typed: Vec<(&(dyn ToSql + Sync), Type)> = Vec::new();
        for parameter in parameters {
            typed.push((parameter, Type::TEXT));
        }
        let rows = self.query_typed(sql, &typed).await?;
        rows.iter().map(|row| row.try_get(0)).collect()
    }

    async fn commit(self) -> Result<(), Self::Error> {
        tokio_postgres::Transaction::commit(self).await
    }

    /// Checks and commits in one round trip: the server skips the `COMMIT` if the statement before
    /// it fails.
    async fn commit_if_current(self, id: u64) -> Result<bool, Self::Error> {
        let sql = format!(
            "SELECT current_setting('{ENDED}', (pg_current_xact_id_if_assigned() = '{id}') IS TRUE);
            COMMIT"
        );
        let Err(error) = self.batch_execute(&sql).await else {
            // Forget the transaction, because dropping it would send ROLLBACK. Nothing leaks: an
            // outermost transaction owns no memory.
            std::mem::forget(self);
            return Ok(true);
        };
        // If the rollback fails, the connection is gone, and the server then rolls back by itself.
        drop(self.rollback().await);
        match error.as_db_error() {
            Some(cause) if cause.message().contains(ENDED) => Ok(false),
            _ => Err(error),
        }
    }

    async fn rollback(self) -> Result<(), Self::Error> {
        tokio_postgres::Transaction::rollback(self).await
    }
}
