//! The intents that took effect. They let a retry get the first outcome without a second effect.

use epoch_core::{Epoch, Intent, IntentId, IntentRecord, PayloadDigest, Scope};
use rusqlite::{Connection, named_params};

use super::error::GuardError;
use super::request::{Admitted, Write};
use super::settings::SqliteSettings;
use super::statement::{execute, query_row, stored_ms};
use crate::sqlite_format::{self as sql, PRUNED_PER_WRITE_MAX};

pub(super) fn read(
    connection: &Connection,
    scope: &Scope,
    id: &IntentId,
) -> Result<Option<IntentRecord>, GuardError> {
    let step = "read the intent";
    let key = (scope.as_str(), id.as_str());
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

/// Deletes the scope's intents that exceed the age or count limit, among its oldest
/// [`PRUNED_PER_WRITE_MAX`]. Returns how many of its `intents` remain.
pub(super) fn prune(
    connection: &Connection,
    scope: &Scope,
    now_ms: u64,
    intents: u64,
    settings: &SqliteSettings,
) -> Result<u64, GuardError> {
    let excess = intents.saturating_sub(settings.intents_per_scope_max);
    let params = named_params! {
        ":scope": scope.as_str(),
        ":limit": PRUNED_PER_WRITE_MAX,
        ":excess": excess.min(PRUNED_PER_WRITE_MAX),
        ":cutoff": stored_ms(now_ms.saturating_sub(settings.intent_age_ms_max)),
    };
    let deleted = execute(connection, "delete old intents", sql::PRUNE_INTENTS, params)?;
    Ok(intents.saturating_sub(u64::try_from(deleted).unwrap_or(u64::MAX)))
}
