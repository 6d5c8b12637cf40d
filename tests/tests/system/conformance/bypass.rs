//! These tests try to change protected data while bypassing the PostgreSQL guard.

use epoch_core::{Scope, error_chain};
use epoch_guard::conformance::{Failure, Request};
use epoch_guard::postgres::{Connection, Isolation, PostgresGuard, Transaction as _};

use super::library::plain;
use super::postgres::{APPEND, CLEAR};

/// Statements that are tried in a transaction that has admitted nothing. `$1` is the scope.
const UNADMITTED: &[&str] = &[
    "INSERT INTO note (scope) VALUES ($1)",
    "UPDATE note SET entry = '' WHERE scope = $1",
    CLEAR,
    "TRUNCATE note",
    "ALTER TABLE note DISABLE TRIGGER USER",
    "SELECT epoch_guard.unprotect('note')",
    "SET session_replication_role = replica",
    "UPDATE epoch_guard.fence SET epoch = 1",
    "DELETE FROM epoch_guard.fence",
    "DELETE FROM epoch_guard.intent",
];

/// Statements that are tried in a transaction that has admitted another scope.
const AFTER_ANOTHER_SCOPE: &[&str] = &[
    "INSERT INTO note (scope) VALUES ($1)",
    CLEAR,
    "UPDATE note SET scope = $1 WHERE entry = 'moved'",
    "TRUNCATE note",
];

/// Tries bypass number `way`, as `Resource::bypass` describes.
pub(super) async fn try_one(
    connection: &mut impl Connection,
    scope: &Scope,
    way: usize,
    other: &Request,
) -> Result<Option<String>, Failure> {
    let Some(sql) = UNADMITTED.iter().chain(AFTER_ANOTHER_SCOPE).nth(way) else {
        return Ok(None);
    };
    let mut transaction = connection.begin(Isolation::ReadCommitted).await?;
    let admits_other = way >= UNADMITTED.len();
    if admits_other {
        let write = plain(
            &other.scope,
            other.certificate.as_deref().unwrap_or_default(),
        );
        PostgresGuard::default()
            .admit(&mut transaction, &write)
            .await?;
        let row = [Some(other.scope.as_str()), Some("moved")];
        transaction.texts(APPEND, &row).await?;
    }
    let tried = transaction.texts(sql, &[Some(scope.as_str())]).await;
    transaction.commit().await?;
    let message = tried.map_or_else(|error| error_chain(&error), |_| "no error".to_owned());
    let refusals = ["PERMISSION_DENIED", "permission denied", "must be owner"];
    match refusals.iter().any(|words| message.contains(words)) {
        true => Ok(Some(format!(
            "{sql}, another scope admitted: {admits_other}"
        ))),
        false => Err(format!("{sql} was not refused: {message}").into()),
    }
}
