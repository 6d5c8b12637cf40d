//! The intent ledger: what took effect, so that a retry is answered without a second effect.

use epoch_core::{Epoch, Intent, IntentId, IntentRecord, PayloadDigest, Scope};
use rusqlite::{Connection, OptionalExtension as _, named_params};

use super::error::GuardError;
use super::fence::stored_ms;
use super::settings::SqliteSettings;
use crate::sqlite_format::{self as sql, PRUNED_PER_WRITE_MAX};

pub(super) fn read(
    connection: &Connection,
    scope: &Scope,
    id: &IntentId,
) -> Result<Option<IntentRecord>, GuardError> {
    let step = || GuardError::at("read the intent");
    let mut statement = connection
        .prepare_cached(sql::READ_INTENT)
        .map_err(step())?;
    let record = statement
        .query_row((scope.as_str(), id.as_str()), |row| {
            Ok(IntentRecord {
                payload: PayloadDigest(row.get(0)?),
                outcome: row.get(1)?,
                revision: row.get(2)?,
            })
        })
        .optional();
    record.map_err(step())
}

/// Records an intent that takes effect in this transaction.
pub(super) fn record(
    connection: &Connection,
    scope: &Scope,
    intent: &Intent,
    epoch: Epoch,
    (outcome, revision): (&[u8], u64),
    now_ms: u64,
) -> Result<(), GuardError> {
    let step = || GuardError::at("record the intent");
    let mut statement = connection
        .prepare_cached(sql::RECORD_INTENT)
        .map_err(step())?;
    statement
        .execute(named_params! {
            ":scope": scope.as_str(),
            ":intent": intent.id.as_str(),
            ":payload": intent.payload.0,
            ":outcome": outcome,
            ":revision": revision,
            ":epoch": epoch.get(),
            ":now": stored_ms(now_ms),
        })
        .map_err(step())?;
    Ok(())
}

/// Forgets the oldest of a scope's `intents` rows, those too old and those too many; returns how
/// many remain. Looks at no more than the oldest 64.
pub(super) fn prune(
    connection: &Connection,
    scope: &Scope,
    intents: u64,
    settings: &SqliteSettings,
    now_ms: u64,
) -> Result<u64, GuardError> {
    let step = || GuardError::at("forget old intents");
    let excess = intents
        .saturating_sub(settings.intents_per_scope_max)
        .min(PRUNED_PER_WRITE_MAX);
    let cutoff_ms = now_ms.saturating_sub(settings.intent_age_ms_max);
    let mut statement = connection
        .prepare_cached(sql::PRUNE_INTENTS)
        .map_err(step())?;
    let forgotten = statement
        .execute(named_params! {
            ":scope": scope.as_str(),
            ":limit": PRUNED_PER_WRITE_MAX,
            ":excess": excess,
            ":cutoff": stored_ms(cutoff_ms),
        })
        .map_err(step())?;
    Ok(intents.saturating_sub(u64::try_from(forgotten).unwrap_or(u64::MAX)))
}
