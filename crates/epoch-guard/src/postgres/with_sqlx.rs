//! The driver `sqlx`.

use std::error::Error;

use sqlx::error::DatabaseError;
use sqlx::postgres::PgDatabaseError;
use sqlx::{AssertSqlSafe, PgConnection, Postgres};

use super::driver::{Connection, Isolation, ServerError, Transaction};

impl Connection for PgConnection {
    type Error = sqlx::Error;
    type Transaction<'c> = sqlx::Transaction<'c, Postgres>;

    async fn begin(&mut self, isolation: Isolation) -> Result<Self::Transaction<'_>, sqlx::Error> {
        let statement = match isolation {
            Isolation::ReadCommitted => "BEGIN ISOLATION LEVEL READ COMMITTED",
            Isolation::RepeatableRead => "BEGIN ISOLATION LEVEL REPEATABLE READ",
            Isolation::Serializable => "BEGIN ISOLATION LEVEL SERIALIZABLE",
        };
        sqlx::Connection::begin_with(self, statement).await
    }
}

impl Transaction for sqlx::Transaction<'_, Postgres> {
    type Error = sqlx::Error;

    async fn texts(
        &mut self,
        sql: &str,
        parameters: &[Option<&str>],
    ) -> Result<Vec<String>, sqlx::Error> {
        // sqlx parses an unnamed statement in one round trip and runs it in the next. PgBouncer
        // sends both to the same server only inside a transaction.
        let mut query = sqlx::query_scalar(AssertSqlSafe(sql)).persistent(false);
        for parameter in parameters {
            query = query.bind(*parameter);
        }
        query.fetch_all(&mut **self).await
    }

    async fn commit(self) -> Result<(), sqlx::Error> {
        sqlx::Transaction::commit(self).await
    }

    async fn rollback(self) -> Result<(), sqlx::Error> {
        sqlx::Transaction::rollback(self).await
    }
}

pub(super) fn server_error<'a>(error: &'a (dyn Error + 'static)) -> Option<ServerError<'a>> {
    // This is the source of `sqlx::Error::Database`, so it is found behind a transparent wrapper too.
    let error = error.downcast_ref::<Box<dyn DatabaseError>>()?;
    let error = error.try_downcast_ref::<PgDatabaseError>()?;
    Some(ServerError {
        code: error.code(),
        message: error.message(),
        detail: error.detail(),
    })
}
