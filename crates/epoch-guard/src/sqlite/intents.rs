//! The intents that took effect. They let a retry get the first outcome without a second effect.

use epoch_core::{Epoch, Intent, IntentId, IntentRecord, PayloadDigest, Scope};
use rusqlite::{Connection, named_params};

use super::error::GuardError;
use super::request::{Admitted, Write};
use super::settings::INTENTS_PER_SCOPE_MAX;
use super::statement::{execute, query_row, stored_ms};
use crate::sqlite_format::{self as sql, INTENT_AGE_MS_MAX};

/// Reads an intent's record. Returns `None` if it is missing or has expired.
pub(super) fn read(
    connection: &Connection,
    scope: &Scope,
    id: &IntentId,
    now_ms: u64,
) -> Result<Option<IntentRecord>, GuardError> {
    let step = "read the intent";
    let key = (scope.as_str(), id.as_str(), stored_ms(now_ms));
    query_row(connection, step, sql::READ_INTENT, key, |row| {
        Ok(IntentRecord {
            payload: PayloadDigest(row.get(0)?),
            outcome: row.get(1)?,
            revision: row.get(2)?,
        })
    })
}

/// Records an intent that takes effect in this transaction.
pub(super) fn record(
    connection: &Connection,
    write: &Write<'_>,
    intent: &Intent,
    epoch: Epoch,
    admitted: &Admitted,
) -> Result<(), GuardError> {
    let params = named_params! {
        ":scope": write.scope.as_str(),
        ":intent": intent.id.as_str(),
        ":payload": intent.payload.0,
        ":outcome": admitted.outcome,
        ":revision": admitted.revision,
        ":epoch": epoch.get(),
        ":now": stored_ms(write.now_ms),
    };
    execute(connection, "record the intent", sql::RECORD_INTENT, params).map(drop)
}

/// Ends the lifetime of the scope's oldest intents, if it has more than `kept_max`.
pub(super) fn expire_excess(
    connection: &Connection,
    scope: &Scope,
    kept_max: u64,
) -> Result<(), GuardError> {
    if kept_max >= INTENTS_PER_SCOPE_MAX {
        return Ok(());
    }
    let params = named_params! {":scope": scope.as_str(), ":kept": kept_max};
    execute(connection, "expire old intents", sql::EXPIRE_EXCESS, params).map(drop)
}

/// Expires intents early if this guard's lifetime for intents is shorter than the default. Only the
/// write's scope is affected, because other scopes may belong to writers that rely on the default.
pub(super) fn expire_early(
    connection: &Connection,
    write: &Write<'_>,
    age_ms: u64,
) -> Result<(), GuardError> {
    if age_ms >= INTENT_AGE_MS_MAX {
        return Ok(());
    }
    let params = named_params! {
        ":scope": write.scope.as_str(),
        ":intent": write.intent.map(|intent| intent.id.as_str()),
        ":cutoff": stored_ms(write.now_ms.saturating_sub(age_ms)),
    };
    execute(connection, "expire old intents", sql::EXPIRE_EARLY, params).map(drop)
}

/// Raises the file's intent lifetime to this guard's, so that no other writer's sweep deletes this
/// guard's intents early.
pub(super) fn demand_age(connection: &Connection, age_ms: u64) -> Result<(), GuardError> {
    if age_ms == INTENT_AGE_MS_MAX {
        return Ok(());
    }
    let age_ms = age_ms.clamp(1, sql::values::AGE_MS_MAX);
    execute(
        connection,
        "change the retention",
        sql::DEMAND_INTENT_AGE,
        [age_ms],
    )
    .map(drop)
}
