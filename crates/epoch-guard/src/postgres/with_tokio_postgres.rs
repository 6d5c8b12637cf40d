//! The driver `tokio-postgres`.

use std::error::Error;

use tokio_postgres::error::DbError;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, IsolationLevel};

use super::driver::{Connection, Isolation, ServerError, Transaction};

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

    async fn rollback(self) -> Result<(), Self::Error> {
        tokio_postgres::Transaction::rollback(self).await
    }
}

pub(super) fn server_error<'a>(error: &'a (dyn Error + 'static)) -> Option<ServerError<'a>> {
    let error = error.downcast_ref::<DbError>()?;
    Some(ServerError {
        code: error.code().code(),
        message: error.message(),
        detail: error.detail(),
    })
}
