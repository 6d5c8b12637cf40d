//! Ways around the PostgreSQL guard.

use epoch_core::{Scope, error_chain};
use epoch_guard::conformance::{Failure, Request};
use epoch_guard::postgres::{Connection, Isolation, PostgresGuard, Transaction as _, Write};

use super::postgres::{APPEND, CLEAR};

/// What an application might try, and what its transaction has admitted by then. `$1` is the scope.
const WAYS: &[(Before, &str)] = &[
    (Before::Nothing, "INSERT INTO note (scope) VALUES ($1)"),
    (
        Before::Nothing,
        "UPDATE note SET entry = '' WHERE scope = $1",
    ),
    (Before::Nothing, CLEAR),
    (Before::Nothing, "TRUNCATE note"),
    (Before::Nothing, "ALTER TABLE note DISABLE TRIGGER USER"),
    (Before::Nothing, "SELECT epoch_guard.unprotect('note')"),
    (Before::Nothing, "SET session_replication_role = replica"),
    (Before::Nothing, "UPDATE epoch_guard.fence SET epoch = 1"),
    (Before::Nothing, "DELETE FROM epoch_guard.fence"),
    (Before::Nothing, "DELETE FROM epoch_guard.intent"),
    (Before::OtherScope, "INSERT INTO note (scope) VALUES ($1)"),
    (Before::OtherScope, CLEAR),
    (
        Before::OtherScope,
        "UPDATE note SET scope = $1 WHERE entry = 'moved'",
    ),
    (Before::OtherScope, "TRUNCATE note"),
];

#[derive(Debug, PartialEq, Eq)]
enum Before {
    Nothing,
    OtherScope,
}

/// As `Resource::bypass`.
pub(super) async fn try_one(
    connection: &mut impl Connection,
    scope: &Scope,
    way: usize,
    other: &Request,
) -> Result<Option<String>, Failure> {
    let Some((before, sql)) = WAYS.get(way) else {
        return Ok(None);
    };
    let mut transaction = connection.begin(Isolation::ReadCommitted).await?;
    if *before == Before::OtherScope {
        let write = Write {
            scope: &other.scope,
            certificate: other.certificate.as_deref(),
            intent: None,
            expected_revision: None,
        };
        PostgresGuard::default()
            .admit(&mut transaction, &write)
            .await?;
        let row = [Some(other.scope.as_str()), Some("moved")];
        transaction.texts(APPEND, &row).await?;
    }
    let tried = transaction.texts(sql, &[Some(scope.as_str())]).await;
    transaction.commit().await?;
    let said = tried.map_or_else(|error| error_chain(&error), |_| "no error".to_owned());
    let refusals = ["PERMISSION_DENIED", "permission denied", "must be owner"];
    match refusals.iter().any(|words| said.contains(words)) {
        true => Ok(Some(format!("{sql}, with {before:?} admitted"))),
        false => Err(format!("{sql} was not refused: {said}").into()),
    }
}
