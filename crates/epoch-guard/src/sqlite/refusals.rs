//! The table of refusals, for post-mortems.

use epoch_core::{Certificate, IntentId, Refusal, Scope};
use rusqlite::{Connection, Row, named_params};

use super::error::GuardError;
use super::schema;
use super::statement::{execute, stored_ms};
use crate::sqlite_format::{self as sql, RefusalRecord};

/// The parts of a write or a barrier that are recorded if it is refused.
#[derive(Debug, Clone, Copy)]
pub(super) struct AuditedRequest<'a> {
    pub(super) operation: &'static str,
    pub(super) scope: &'a Scope,
    pub(super) intent: Option<&'a IntentId>,
    pub(super) now_ms: u64,
}

/// Records a refusal in its own transaction, and keeps only the latest `kept_max`.
pub(super) fn record(
    connection: &Connection,
    request: &AuditedRequest<'_>,
    certificate: Option<&Certificate>,
    refusal: &Refusal,
    kept_max: u64,
) -> Result<(), GuardError> {
    let grant = certificate.and_then(Certificate::grant);
    let record = RefusalRecord {
        at_ms: request.now_ms,
        operation: request.operation.to_owned(),
        scope: request.scope.as_str().to_owned(),
        reason: refusal.reason().as_str().to_owned(),
        message: refusal.to_string(),
        holder: grant.map(|grant| grant.holder.as_str().to_owned()),
        incarnation: certificate.map(|c| c.incarnation().to_string()),
        epoch: certificate.map(|c| c.epoch().get()),
        intent: request.intent.map(|id| id.as_str().to_owned()),
    };
    let transaction = schema::begin_checked(connection)?;
    insert(&transaction, &record, kept_max)?;
    schema::commit(transaction)
}

/// Records a refusal in the caller's transaction, and keeps only the latest `kept_max`.
pub(super) fn insert(
    connection: &Connection,
    record: &RefusalRecord,
    kept_max: u64,
) -> Result<(), GuardError> {
    let step = "record the refusal";
    let params = named_params! {
        ":at": stored_ms(record.at_ms),
        ":operation": record.operation,
        ":scope": record.scope,
        ":reason": record.reason,
        ":message": record.message,
        ":holder": record.holder,
        ":incarnation": record.incarnation,
        ":epoch": record.epoch,
        ":intent": record.intent,
    };
    execute(connection, step, sql::RECORD_REFUSAL, params)?;
    execute(connection, step, sql::PRUNE_REFUSALS, [kept_max]).map(drop)
}

/// The latest refusals, the newest first.
pub(super) fn latest(
    connection: &Connection,
    limit: u64,
) -> Result<Vec<RefusalRecord>, GuardError> {
    let step = || GuardError::at("read the refusals");
    let sql = "SELECT at_ms, operation, scope, reason, message, holder, incarnation, epoch, intent
        FROM main.epoch_refusal ORDER BY number DESC LIMIT ?1";
    let mut statement = connection.prepare_cached(sql).map_err(step())?;
    let rows = statement.query_map([limit], read).map_err(step())?;
    rows.collect::<Result<_, _>>().map_err(step())
}

fn read(row: &Row<'_>) -> rusqlite::Result<RefusalRecord> {
    Ok(RefusalRecord {
        at_ms: row.get(0)?,
        operation: row.get(1)?,
        scope: row.get(2)?,
        reason: row.get(3)?,
        message: row.get(4)?,
        holder: row.get(5)?,
        incarnation: row.get(6)?,
        epoch: row.get(7)?,
        intent: row.get(8)?,
    })
}
