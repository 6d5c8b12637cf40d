//! The sweep that follows each write, and the floors that it leaves in place of forgotten scopes.

use epoch_core::{Certificate, Refusal, Scope};
use rusqlite::{Connection, Row, named_params};

use super::error::GuardError;
use super::statement::{execute, query_row, stored_ms};
use crate::sqlite_format as sql;

/// Returns a refusal if the scope has no fence and the certificate is at or below a floor.
pub(super) fn floor_refusal(
    connection: &Connection,
    scope: &Scope,
    certificate: &Certificate,
) -> Result<Option<Refusal>, GuardError> {
    // If the certificate is for another scope, do not refuse it here. The fencing decision gives a
    // clearer refusal for that case.
    if certificate.scope() != scope {
        return Ok(None);
    }
    let params = named_params! {
        ":scope": scope.as_str(),
        ":incarnation": certificate.incarnation().to_string(),
        ":epoch": certificate.epoch().get(),
    };
    let refusal = |_: &Row<'_>| Ok(Refusal::forgotten(certificate.epoch()));
    query_row(
        connection,
        "read the floor",
        sql::IS_FORGOTTEN,
        params,
        refusal,
    )
}

/// Deletes a bounded number of expired intents and unused scopes, of the whole file.
pub(super) fn run(connection: &Connection, now_ms: u64) -> Result<(), GuardError> {
    let step = "delete old intents and scopes";
    execute(connection, step, sql::SWEEP, [stored_ms(now_ms)]).map(drop)
}
