//! Finds and replaces the fences and floors that are [ahead](crate::repair) of the cluster.

use epoch_core::{Certificate, Epoch, Refusal};
use rusqlite::{Connection, Row};

use super::error::GuardError;
use super::guard::SqliteGuard;
use super::statement::{execute, query_rows};
use super::{fence, schema};
use crate::repair::{Ahead, FenceHeight};
use crate::sqlite_format as sql;

const STEP: &str = "replace a fence";
const FENCES: &str = "SELECT scope, incarnation, epoch, false FROM main.epoch_fence
    WHERE (incarnation, epoch) > (?1, ?2) ORDER BY scope";
const FLOORS: &str = "SELECT prefix, floor_incarnation, floor_epoch, true FROM main.epoch_prefix
    WHERE (floor_incarnation, floor_epoch) > (?1, ?2) ORDER BY prefix";
/// The triggers that keep a fence or a floor from falling.
const RATCHETS: &str = "SELECT name, sql FROM main.sqlite_schema
    WHERE name IN ('epoch_fence_rises', 'epoch_fence_is_not_replaced', 'epoch_floor_rises')";
const LOWER_FLOOR: &str = "UPDATE main.epoch_prefix SET floor_incarnation = ?1, floor_epoch = ?2
    WHERE prefix = ?3 AND (floor_incarnation, floor_epoch) > (?1, ?2)";
/// The file takes the cluster's time from its highest fence, and dates each scope's use by that time.
const RESET_TIME: &str =
    "UPDATE main.epoch_retention SET newest_incarnation = ?1, newest_epoch = ?2
    WHERE (newest_incarnation, newest_epoch) > (?1, ?2)";
const RESET_USES: &str = "UPDATE main.epoch_use SET used_at_ms = NULL WHERE used_at_ms > ?1 >> 10";

#[doc(hidden)]
impl SqliteGuard {
    /// Returns the fences and floors above `ceiling`. This writes nothing.
    ///
    /// # Errors
    /// The tables are not installed or damaged, the database is locked, or SQLite fails.
    pub fn ahead(connection: &Connection, ceiling: FenceHeight) -> Result<Vec<Ahead>, GuardError> {
        schema::check(connection)?;
        let above = |sql| {
            let read = |row: &Row<'_>| <(String, String, u64, bool)>::try_from(row);
            query_rows(connection, "read the fences", sql, params(ceiling), read)
        };
        let mut rows = above(FENCES)?;
        if schema::has(connection, sql::HAS_RETENTION)? {
            rows.extend(above(FLOORS)?);
        }
        rows.into_iter().map(parse).collect()
    }

    /// Replaces what [`ahead`](Self::ahead) has found. `fresh` must come from a revoke that began
    /// after that call: see [`repair`](crate::repair). Revisions and intents stay.
    ///
    /// Returns false, and changes nothing, if the fence has changed or is not above `fresh`.
    ///
    /// # Errors
    /// The file does not name the certificate's cluster, the database is locked, or SQLite fails.
    pub fn replace_ahead(
        connection: &Connection,
        found: &Ahead,
        fresh: &Certificate,
        now_ms: u64,
    ) -> Result<bool, GuardError> {
        let transaction = schema::begin_checked(connection)?;
        let (named, presented) = (Self::cluster(&transaction)?, fresh.claims().cluster());
        if named != Some(presented) {
            return Err(GuardError::Refused {
                refusal: Refusal::WrongCluster { named, presented },
                recorded: false,
            });
        }
        // No other connection sees the file without these triggers, because this is one transaction.
        let read = |row: &Row<'_>| <(String, String)>::try_from(row);
        let ratchets = query_rows(&transaction, STEP, RATCHETS, [], read)?;
        let run = |sql: &str| transaction.execute_batch(sql).map_err(GuardError::at(STEP));
        for (name, _) in &ratchets {
            run(&format!("DROP TRIGGER main.{name}"))?;
        }
        if !lower(&transaction, found, fresh, now_ms)? {
            return Ok(false);
        }
        for (_, definition) in &ratchets {
            run(definition)?;
        }
        execute(&transaction, STEP, RESET_TIME, params(fresh.into()))?;
        if schema::has(&transaction, sql::HAS_FORGETTING)? {
            execute(&transaction, STEP, RESET_USES, [fresh.epoch().get()])?;
        }
        schema::commit(transaction).map(|()| true)
    }
}

fn lower(
    connection: &Connection,
    found: &Ahead,
    fresh: &Certificate,
    now_ms: u64,
) -> Result<bool, GuardError> {
    match found {
        Ahead::Fence { scope, height } => {
            let stored = fence::read(connection, scope)?.map(|row| FenceHeight::from(&row.fence));
            let is_due = stored == Some(*height)
                && *height > FenceHeight::from(fresh)
                && fresh.scope() == scope;
            if is_due {
                fence::raise(connection, scope, fresh.fence(), now_ms)?;
            }
            Ok(is_due)
        }
        Ahead::Floor { prefix, .. } => {
            let (incarnation, epoch) = params(FenceHeight::floor_for(fresh));
            Ok(execute(connection, STEP, LOWER_FLOOR, (incarnation, epoch, prefix))? > 0)
        }
    }
}

fn params(height: FenceHeight) -> (String, u64) {
    (height.incarnation.to_string(), height.epoch.get())
}

fn parse(row: (String, String, u64, bool)) -> Result<Ahead, GuardError> {
    let (name, incarnation, epoch, is_floor) = row;
    let height = FenceHeight {
        incarnation: incarnation.parse().map_err(fence::corrupt)?,
        epoch: Epoch::new(epoch).map_err(fence::corrupt)?,
    };
    Ok(match is_floor {
        true => Ahead::Floor {
            prefix: name,
            height,
        },
        false => Ahead::Fence {
            scope: name.parse().map_err(fence::corrupt)?,
            height,
        },
    })
}
