//! Runs the caller's closure, and notices if it leaves the guard's transaction.

use std::error::Error;

use epoch_core::Scope;
use rusqlite::Transaction;

use super::error::{GuardError, WriteError};
use super::nesting::LockedFile;
use super::protect;
use super::statement::execute;

/// Runs the business write, and allows it to change protected tables.
pub(super) fn run<E: Error + 'static>(
    transaction: &Transaction<'_>,
    scope: &Scope,
    business: impl FnOnce(&Transaction<'_>) -> Result<Vec<u8>, E>,
) -> Result<Vec<u8>, WriteError<E>> {
    let step = "enclose the business write";
    let _locked = LockedFile::of(transaction);
    protect::open(transaction, scope.as_str())?;
    // An error such as a full disk rolls the transaction back, and a closure that catches it can
    // begin another. This savepoint reveals that case, because it exists only in the guard's own
    // transaction.
    execute(transaction, step, "SAVEPOINT epoch_business", [])?;
    let outcome = business(transaction);
    if execute(transaction, step, "RELEASE epoch_business", []).is_ok() {
        let outcome = outcome.map_err(WriteError::Business)?;
        protect::close(transaction)?;
        return Ok(outcome);
    }
    if !transaction.is_autocommit() {
        execute(transaction, step, "ROLLBACK", [])?;
    }
    // Delete the admission row in case the closure has committed it. Otherwise everyone could
    // change the protected tables.
    match (outcome, protect::close(transaction)) {
        (Err(error), Ok(false) | Err(_)) => Err(WriteError::Business(error)),
        _ => Err(GuardError::TransactionEnded.into()),
    }
}
