//! The driver `sqlx`.

use sqlx::postgres::PgConnectOptions;
use sqlx::{AssertSqlSafe, PgConnection, Postgres, Row as _};

use super::driver::{Connection, Isolation, Transaction};
use super::hosts::split_hosts;

/// Returns the connection options for each host of a URL. SQLAlchemy's form `postgresql+driver://`
/// is accepted too.
///
/// # Errors
/// What is wrong with the URL. No message repeats it: it may hold a password.
pub fn connect_options(url: &str) -> Result<Vec<PgConnectOptions>, String> {
    let url = epoch_core::trimmed(url);
    let scheme = url.split_once("://").map_or("", |(scheme, _)| scheme);
    let scheme = scheme.split('+').next().unwrap_or(scheme).to_lowercase();
    if !["postgres", "postgresql"].contains(&scheme.as_str()) {
        return Err("is not a PostgreSQL URL".to_owned());
    }
    let parse = |url: String| match url.parse::<PgConnectOptions>() {
        // Do not send `extra_float_digits`, because PgBouncer refuses startup parameters that it
        // does not know.
        Ok(options) => Ok(options.extra_float_digits(None)),
        Err(error) => Err(format!("cannot be read ({error})")),
    };
    let variable = |name| std::env::var(name).unwrap_or_default();
    let urls = split_hosts(url, &variable("PGHOST"), &variable("PGPORT"))?;
    urls.into_iter().map(parse).collect()
}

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
        // Use a named statement only if this connection already has some, which shows that they
        // work here.
        let is_named = sqlx::Connection::cached_statements_size(&**self) > 0;
        if !is_named && parameters.is_empty() {
            let rows = sqlx::raw_sql(AssertSqlSafe(sql)).fetch_all(&mut **self);
            return rows.await?.iter().map(|row| row.try_get(0)).collect();
        }
        // sqlx parses an unnamed statement in one round trip and runs it in the next. PgBouncer
        // sends both to the same server only inside a transaction.
        let mut query = sqlx::query_scalar(AssertSqlSafe(sql)).persistent(is_named);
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
