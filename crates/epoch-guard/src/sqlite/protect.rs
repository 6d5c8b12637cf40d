//! Refusing changes to a table outside of the guard.

use rusqlite::{Connection, OptionalExtension as _};

use super::error::GuardError;
use super::schema;
use crate::sqlite_format as sql;

/// Adds triggers to `table` that look for the admission row, which only an admitted write has.
pub(super) fn protect(connection: &Connection, table: &str) -> Result<(), GuardError> {
    let step = || GuardError::at("protect the table");
    let transaction = schema::begin(connection)?;
    schema::check(&transaction)?;
    let name: Option<String> = transaction
        .query_row(sql::FIND_TABLE, [table], |row| row.get(0))
        .optional()
        .map_err(step())?;
    let name = name.ok_or_else(|| GuardError::NotATable {
        table: table.to_owned(),
    })?;
    let table = quoted(&name);
    for change in ["INSERT", "UPDATE", "DELETE"] {
        let trigger = quoted(&format!("epoch_protect_{}_{name}", change.to_lowercase()));
        // Piece by piece, since the names may contain braces themselves.
        let pieces = sql::PROTECT.split(['{', '}']).map(|piece| match piece {
            "trigger" => &trigger,
            "change" => change,
            "table" => &table,
            text => text,
        });
        let create: String = pieces.collect();
        transaction.execute_batch(&create).map_err(step())?;
    }
    schema::commit(transaction)
}

/// An identifier, quoted for SQL.
fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Opens protected tables to the rest of this transaction.
pub(super) fn open(connection: &Connection, scope: &str) -> Result<(), GuardError> {
    let step = || GuardError::at("open the protected tables");
    connection
        .prepare_cached(sql::OPEN_TABLES)
        .map_err(step())?
        .execute([scope])
        .map_err(step())?;
    Ok(())
}

/// Closes them again, before the commit.
pub(super) fn close(connection: &Connection) -> Result<(), GuardError> {
    let step = || GuardError::at("close the protected tables");
    connection
        .prepare_cached(sql::CLOSE_TABLES)
        .map_err(step())?
        .execute([])
        .map_err(step())?;
    Ok(())
}
