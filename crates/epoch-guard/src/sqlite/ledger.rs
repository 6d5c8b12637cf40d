//! The [ledger of effects](crate::ledger) in a SQLite file.
//!
//! **Invariant:** a batch that writes holds SQLite's write lock from before its first read, and its
//! commit is flushed to the disk. Without the lock, two processes could each find no open call and
//! admit one. Without the flush, a power loss could erase a call that was sent.
//!
//! `begin.rs` decides on a call, with `cutoff.rs` for restored files. `finish.rs` renews and ends
//! it. `failure.rs` keeps the calls that have failed, and reopens intents.

mod begin;
mod cutoff;
mod failure;
mod finish;

use std::path::Path;
use std::time::Duration;

use rusqlite::{Connection, Transaction};

use self::cutoff::Cutoff;
use super::error::GuardError;
use super::settings::BUSY_TIMEOUT_MS;
use super::statement::{execute, query_row};
use super::{refusals, schema, sweep};
use crate::ledger::CallRecord;
use crate::sqlite_format::{REFUSALS_MAX, RefusalRecord};

/// The version of the ledger's tables.
const VERSION: i64 = 1;
const TABLES: &str = concat!(
    include_str!("../../sql/sqlite/ledger.sql"),
    include_str!("../../sql/sqlite/calls.sql"),
);
/// A query that finds the newest table of [`TABLES`].
const HAS_TABLES: &str = "SELECT 1 FROM main.sqlite_schema WHERE name = 'epoch_failure'";
/// A gateway of version 0.2.0 may share the file. On a route with `{digest}`, it tells a retry from
/// a new action by its own record of the order of all calls. That record lacks this version's
/// calls, so it would replay a new action. This trigger makes it refuse such calls instead.
const END_GUESSES: &str = "CREATE TRIGGER epoch_guess_ends BEFORE INSERT ON epoch_guess BEGIN
    SELECT RAISE(ABORT, 'epoch guard: a newer gateway shares this ledger (upgrade step \
    \"Remove {digest} from routes\" in the changelog of 0.3.0)'); END";
/// A query that finds a row unless the file needs [`END_GUESSES`].
const HAS_NO_GUESSES: &str = "SELECT 1 WHERE 1 <>
    (SELECT count(*) FROM main.sqlite_schema WHERE name IN ('epoch_guess', 'epoch_guess_ends'))";
/// A batch runs one extra sweep for every `ENTRIES_PER_SWEEP` requests. One sweep can delete four
/// times that many intents and scopes, so a backlog shrinks even if every batch is full.
const ENTRIES_PER_SWEEP: u64 = 16;
/// The connection's settings. Without `fullfsync`, macOS leaves a commit in the drive's cache.
/// Other systems ignore that setting.
const PRAGMAS: &str = "PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; PRAGMA fullfsync = ON;
    PRAGMA temp_store = MEMORY; PRAGMA cache_size = -8192; PRAGMA wal_autocheckpoint = 4096";

/// One connection to a ledger. Any number of processes can share the file.
#[derive(Debug)]
pub struct SqliteLedger {
    connection: Connection,
    cutoff: Cutoff,
}

/// Operations that commit together, and so share one flush. Act on none of their results before
/// [`commit`](Self::commit) has succeeded. After an error, drop the batch.
#[derive(Debug)]
pub struct LedgerBatch<'a> {
    transaction: Transaction<'a>,
    cutoff: &'a mut Cutoff,
    changes_before: u64,
    /// How many writes and barriers the batch has decided.
    entries: u64,
    now_ms: u64,
}

impl SqliteLedger {
    /// Opens or creates the file in WAL mode, and adds the guard's and the ledger's tables.
    ///
    /// # Errors
    /// The database is locked or has tables of a later version, or SQLite fails.
    pub fn open(path: &Path) -> Result<Self, GuardError> {
        let step = || GuardError::at("open the ledger");
        let connection = Connection::open(path).map_err(step())?;
        let timeout = Duration::from_millis(BUSY_TIMEOUT_MS.into());
        connection.busy_timeout(timeout).map_err(step())?;
        connection.set_prepared_statement_cache_capacity(64);
        connection.execute_batch(PRAGMAS).map_err(step())?;
        schema::install(&connection)?;
        let transaction = schema::begin(&connection)?;
        transaction.execute_batch(TABLES).map_err(step())?;
        let cutoff = Cutoff::new(commits(&transaction)?);
        schema::commit(transaction)?;
        Ok(Self { connection, cutoff })
    }

    /// Whether the file has a ledger's tables. It creates nothing.
    pub fn exists(path: &Path) -> Result<bool, GuardError> {
        // Do not open an empty file. SQLite would delete its write-ahead log, which may be needed
        // to recover the data.
        if !path.metadata().is_ok_and(|file| file.len() > 0) {
            return Ok(false);
        }
        let step = "look for the ledger";
        let connection = Connection::open(path).map_err(GuardError::at(step))?;
        let sql = "SELECT 1 FROM main.sqlite_schema WHERE name = 'epoch_ledger'";
        Ok(query_row(&connection, step, sql, [], |_| Ok(()))?.is_some())
    }

    /// Moves the write-ahead log into the file, so that a copy of the file alone is complete. The
    /// name is SQLite's, and unrelated to the history's checkpoints.
    pub fn checkpoint(&self) -> Result<(), GuardError> {
        let sql = "PRAGMA wal_checkpoint(TRUNCATE)";
        query_row(&self.connection, "checkpoint", sql, [], |_| Ok(())).map(drop)
    }

    /// Begins a batch, which locks the file only if `writes` is true. `clock` is called after the
    /// wait for the lock, and returns milliseconds since 1970.
    ///
    /// # Errors
    /// This method and all of the batch's operations have the same errors as [`open`](Self::open).
    pub fn batch(
        &mut self,
        writes: bool,
        clock: impl FnOnce() -> u64,
    ) -> Result<LedgerBatch<'_>, GuardError> {
        let transaction = match writes {
            true => schema::begin(&self.connection)?,
            false => (self.connection.transaction()).map_err(GuardError::at("begin to read"))?,
        };
        // Add missing tables: a backup that lacks them may have been restored into the open file.
        if writes && !schema::has(&transaction, HAS_TABLES)? {
            let created = transaction.execute_batch(TABLES);
            created.map_err(GuardError::at("create the tables"))?;
        }
        if writes {
            schema::upgrade(&transaction)?;
            schema::add(&transaction, HAS_NO_GUESSES, END_GUESSES)?;
        }
        let now_ms = clock();
        self.cutoff.observe(commits(&transaction)?, now_ms);
        Ok(LedgerBatch {
            changes_before: transaction.total_changes(),
            entries: 0,
            transaction,
            cutoff: &mut self.cutoff,
            now_ms,
        })
    }
}

/// Returns how many batches have changed the ledger. The count goes back if a backup is restored.
/// Fails if the ledger has another version.
fn commits(connection: &Connection) -> Result<u64, GuardError> {
    let step = "read the ledger's version";
    let sql = "SELECT version, commits FROM main.epoch_ledger";
    match query_row(connection, step, sql, [], |row| row.try_into())? {
        Some((VERSION, commits)) => Ok(commits),
        Some((found, _)) => Err(GuardError::Version {
            found,
            known: VERSION,
        }),
        None => Err(GuardError::NotInstalled),
    }
}

fn corrupt(detail: impl std::fmt::Display) -> GuardError {
    GuardError::Corrupt {
        table: "epoch_call",
        detail: detail.to_string(),
    }
}

impl LedgerBatch<'_> {
    /// Makes the batch durable. A batch without changes needs no flush.
    pub fn commit(self) -> Result<(), GuardError> {
        if self.transaction.total_changes() != self.changes_before {
            for _ in 0..=self.entries / ENTRIES_PER_SWEEP {
                sweep::run(&self.transaction, self.now_ms)?;
                self.sweep_failures()?;
            }
            let sql = "UPDATE main.epoch_ledger SET commits = commits + 1";
            execute(&self.transaction, "count the commit", sql, [])?;
            schema::commit(self.transaction)?;
            self.cutoff.commits += 1;
        }
        Ok(())
    }

    /// Writes `bytes` bytes, so that the commit fails if recording a call would fail.
    pub fn probe(&self, bytes: usize) -> Result<(), GuardError> {
        let sql = "REPLACE INTO main.epoch_ledger_probe VALUES (1, randomblob(?))";
        execute(&self.transaction, "probe the ledger", sql, [bytes]).map(drop)
    }

    /// Returns the calls in doubt, the oldest first. If `all` is true, it also returns the calls in
    /// flight and the resolved calls.
    pub fn calls(&self, all: bool) -> Result<Vec<CallRecord>, GuardError> {
        let in_doubt = "(cause IS NOT NULL OR doubt_at_ms <= ?1)";
        let filter = format!("INDEXED BY epoch_call_open WHERE resolved IS NULL AND {in_doubt}");
        let sql = format!(
            "SELECT json_object('id', id, 'scope', scope, 'epoch', epoch, 'holder', holder,
                'state', coalesce(resolved, iif({in_doubt}, 'in_doubt', 'in_flight')),
                'intent', intent, 'summary', summary, 'check_request', check_request,
                'begun_at_ms', begun_at_ms, 'doubted_ms', max(0, ?1 - doubt_at_ms), 'cause', cause,
                'resolved_by', resolved_by, 'resolved_at_ms', resolved_at_ms, 'note', note)
            FROM main.epoch_call {} ORDER BY id",
            if all { "" } else { &filter }
        );
        let step = || GuardError::at("list the calls");
        let mut statement = self.transaction.prepare_cached(&sql).map_err(step())?;
        let rows = statement.query_map([self.now_ms], |row| row.get::<_, String>(0));
        let rows = rows.map_err(step())?;
        rows.map(|row| serde_json::from_str(&row.map_err(step())?).map_err(corrupt))
            .collect()
    }

    /// Adds a refusal to the guard's table of refusals.
    pub fn record_refusal(&self, refusal: &RefusalRecord) -> Result<(), GuardError> {
        refusals::insert(&self.transaction, refusal, REFUSALS_MAX)
    }

    /// The latest refusals, the newest first.
    pub fn refusals(&self, limit: u64) -> Result<Vec<RefusalRecord>, GuardError> {
        refusals::latest(&self.transaction, limit)
    }
}
