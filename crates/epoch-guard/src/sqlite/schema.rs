//! The guard's tables and their version.

use rusqlite::{Connection, OptionalExtension as _, Transaction, TransactionBehavior};

use super::error::GuardError;
use crate::sqlite_format::{self as sql, VERSION};

/// Begins the guard's transaction: the write lock is taken before anything is read, so that what
/// is read cannot change before it is acted on.
pub(super) fn begin(connection: &Connection) -> Result<Transaction<'_>, GuardError> {
    if !connection.is_autocommit() {
        return Err(GuardError::InTransaction);
    }
    Transaction::new_unchecked(connection, TransactionBehavior::Immediate)
        .map_err(GuardError::at("begin a transaction"))
}

pub(super) fn commit(transaction: Transaction<'_>) -> Result<(), GuardError> {
    // Dropped on failure, it rolls back: then nothing stands.
    transaction.commit().map_err(GuardError::at("commit"))
}

/// Creates the tables, once.
pub(super) fn install(connection: &Connection) -> Result<(), GuardError> {
    let transaction = begin(connection)?;
    match version(&transaction)? {
        Some(found) => known(found),
        None => {
            transaction
                .execute_batch(sql::TABLES)
                .map_err(GuardError::at("create the tables"))?;
            commit(transaction)
        }
    }
}

/// Refuses a database without the guard's tables, or with those of a later version.
pub(super) fn check(connection: &Connection) -> Result<(), GuardError> {
    version(connection)?.map_or(Err(GuardError::NotInstalled), known)
}

fn known(found: i64) -> Result<(), GuardError> {
    if found == VERSION {
        Ok(())
    } else {
        Err(GuardError::Version {
            found,
            known: VERSION,
        })
    }
}

fn version(connection: &Connection) -> Result<Option<i64>, GuardError> {
    let step = || GuardError::at("read the version of the guard tables");
    let mut exists = connection
        .prepare_cached(sql::IS_INSTALLED)
        .map_err(step())?;
    if !exists.exists([]).map_err(step())? {
        return Ok(None);
    }
    let mut version = connection
        .prepare_cached(sql::READ_VERSION)
        .map_err(step())?;
    let found = version
        .query_row([], |row| row.get(0))
        .optional()
        .map_err(step())?;
    found.map(Some).ok_or_else(|| GuardError::Corrupt {
        table: "epoch_meta",
        detail: "no version".to_owned(),
    })
}
