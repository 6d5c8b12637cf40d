//! One statement of the guard. Text goes in and JSON comes out, so that drivers need no types.

use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer};

use super::driver::{Connection, Isolation, Transaction};
use super::error::GuardError;
use super::schema::{Schema, VERSION_MIN};

#[derive(Debug)]
pub(super) struct SqlCall {
    schema: Schema,
    step: &'static str,
    sql: String,
    parameters: Vec<Option<String>>,
}

impl SqlCall {
    /// Wraps `select`, which calls the schema `epoch_guard`, so that it runs only if the installed
    /// version is compatible.
    pub(super) fn new(schema: &Schema, step: &'static str, select: &str) -> Self {
        let sql = format!(
            "SELECT to_json(answer)::text FROM ({select}) answer
            WHERE epoch_guard.require_version({VERSION_MIN})"
        );
        Self {
            schema: schema.clone(),
            step,
            sql: schema.apply(&sql),
            parameters: Vec::new(),
        }
    }

    pub(super) fn text<'a>(mut self, text: impl Into<Option<&'a str>>) -> Self {
        self.parameters.push(text.into().map(without_nul));
        self
    }

    /// Adds a parameter for `$n::bigint`. It saturates at `i64::MAX`, which no count or revision
    /// reaches.
    pub(super) fn number(self, number: Option<u64>) -> Self {
        let number = number.map(|number| i64::try_from(number).unwrap_or(i64::MAX).to_string());
        self.text(number.as_deref())
    }

    /// Adds a parameter for `decode($n, 'hex')`.
    pub(super) fn bytes(self, bytes: Option<&[u8]>) -> Self {
        self.text(bytes.map(to_hex).as_deref())
    }

    pub(super) async fn rows<R: DeserializeOwned>(
        &self,
        transaction: &mut impl Transaction,
    ) -> Result<Vec<R>, GuardError> {
        let parameters: Vec<_> = self.parameters.iter().map(Option::as_deref).collect();
        let rows = transaction.texts(&self.sql, &parameters).await;
        let rows = rows.map_err(|error| GuardError::in_schema(&self.schema, self.step, error))?;
        let rows = rows.iter().map(|row| serde_json::from_str(row));
        rows.collect::<Result<_, _>>()
            .map_err(|error| GuardError::at(self.step, error))
    }

    /// Runs the statement in a transaction of its own. The transaction is `READ COMMITTED` whatever
    /// the database's default, so a wait for a fence does not end in a conflict.
    pub(super) async fn run<R: DeserializeOwned>(
        &self,
        connection: &mut impl Connection,
    ) -> Result<Vec<R>, GuardError> {
        let mut transaction = begin(connection, Isolation::ReadCommitted).await?;
        let rows = self.rows(&mut transaction).await;
        end(transaction, rows).await
    }

    /// Like [`run`](Self::run), for a function that always returns one row.
    pub(super) async fn row<R: DeserializeOwned>(
        &self,
        connection: &mut impl Connection,
    ) -> Result<R, GuardError> {
        self.single_row(self.run(connection).await?)
    }

    /// Extracts the row from the result of a function that always returns exactly one row.
    pub(super) fn single_row<R>(&self, rows: Vec<R>) -> Result<R, GuardError> {
        rows.into_iter().next().ok_or_else(|| GuardError::Postgres {
            step: self.step,
            source: "the statement returned no row".into(),
        })
    }
}

pub(super) async fn begin<C: Connection>(
    connection: &mut C,
    isolation: Isolation,
) -> Result<C::Transaction<'_>, GuardError> {
    let transaction = connection.begin(isolation).await;
    transaction.map_err(|error| GuardError::at("begin a transaction", error))
}

/// Commits after a success, and rolls back after an error.
pub(super) async fn end<T, E: From<GuardError>>(
    transaction: impl Transaction,
    result: Result<T, E>,
) -> Result<T, E> {
    if result.is_ok() {
        let committed = transaction.commit().await;
        committed.map_err(|error| GuardError::at("commit", error))?;
    } else {
        // Ignore a failed rollback. It means that the connection is gone, and the server then rolls
        // back by itself. The original error is more useful.
        drop(transaction.rollback().await);
    }
    result
}

/// Like [`end`]. If `result` is `Ok` and has a transaction id, this commits only if that
/// transaction is still the current one.
pub(super) async fn end_checked<T, E: From<GuardError>>(
    transaction: impl Transaction,
    result: Result<(T, Option<u64>), E>,
) -> Result<T, E> {
    match result {
        Ok((value, Some(id))) => match transaction.commit_if_current(id).await {
            Ok(true) => Ok(value),
            Ok(false) => Err(GuardError::TransactionEnded.into()),
            Err(error) => Err(GuardError::at_commit(error).into()),
        },
        result => end(transaction, result.map(|(value, _)| value)).await,
    }
}

/// Replaces NUL, which PostgreSQL's text cannot hold. A certificate with a NUL then gets the
/// guard's refusal instead of a failed statement.
pub(super) fn without_nul(text: &str) -> String {
    text.replace('\0', "\u{fffd}")
}

pub(super) fn to_hex(bytes: &[u8]) -> String {
    let nibbles = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    let digits = nibbles.filter_map(|nibble| char::from_digit(nibble.into(), 16));
    digits.collect()
}

/// Reads `encode(column, 'hex')`.
pub(super) fn hex<'de, D: Deserializer<'de>>(column: D) -> Result<Option<Vec<u8>>, D::Error> {
    let Some(text) = Option::<String>::deserialize(column)? else {
        return Ok(None);
    };
    let byte = |at: usize| u8::from_str_radix(text.get(at..at + 2)?, 16).ok();
    let bytes: Option<Vec<u8>> = (0..text.len()).step_by(2).map(byte).collect();
    bytes.map(Some).ok_or_else(|| D::Error::custom("not hex"))
}
