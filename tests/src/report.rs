//! The resource that the demo's agents write to: reports in a SQLite file, guarded by epochs.

use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use epoch_client::{Client, TrustFollower, TrustSettings};
use epoch_core::{Intent, IntentId, PayloadDigest, Pin, Receipt, Scope};
use epoch_guard::sqlite::{Admitted, SqliteGuard, SqliteSettings, Write, WriteError};
use rusqlite::{Connection, OptionalExtension as _, Transaction, params};

use crate::clock;

/// A guard that trusts the cluster with this pin. It follows key changes while the
/// [`TrustFollower`] lives.
pub async fn pinned_guard(client: Client, pin: Pin) -> Result<(TrustFollower, SqliteGuard)> {
    let trust = TrustFollower::start(client, pin.into(), TrustSettings::default()).await?;
    let guard = SqliteGuard::new(Arc::clone(trust.verifier()), SqliteSettings::default());
    Ok((trust, guard))
}

/// Who wrote a report, and under which epoch.
#[derive(Debug, Clone, Copy)]
pub struct Byline<'a>(pub &'a str, pub u64);

/// One connection to the file.
#[derive(Debug)]
pub struct Reports {
    /// The open connection.
    pub connection: Connection,
}

impl Reports {
    /// Creates the guard's tables, some readings to report on, and the table of reports. That table
    /// refuses every change that bypasses the guard.
    pub fn create(path: &Path) -> Result<Self> {
        let connection = Connection::open(path)?;
        SqliteGuard::install(&connection)?;
        connection.execute_batch(
            "CREATE TABLE reading (minute INTEGER PRIMARY KEY, value INTEGER NOT NULL) STRICT;
             INSERT INTO reading VALUES (0, 20), (1, 34), (2, 25);
             CREATE TABLE report (
                 scope TEXT PRIMARY KEY, author TEXT NOT NULL, epoch INTEGER NOT NULL,
                 readings INTEGER NOT NULL, total INTEGER NOT NULL, highest INTEGER NOT NULL
             ) STRICT;",
        )?;
        SqliteGuard::protect(&connection, "report")?;
        Ok(Self { connection })
    }

    /// Opens an existing file.
    pub fn open(path: &Path) -> Result<Self> {
        let connection = Connection::open(path)?;
        Ok(Self { connection })
    }

    /// Writes the scope's report, if the guard admits the certificate.
    pub fn write(
        &mut self,
        guard: &SqliteGuard,
        scope: &Scope,
        certificate: &str,
        report: Byline<'_>,
    ) -> Result<Admitted, WriteError<rusqlite::Error>> {
        // A holder writes only one report under each epoch, so the epoch can serve as the intent
        // id. A retry then counts as a replay.
        let id = IntentId::parse(&format!("{}-report", report.1)).ok();
        let payload = PayloadDigest::of(format!("{report:?}").as_bytes());
        let intent = id.map(|id| Intent { id, payload });
        let write = Write {
            scope,
            certificate: certificate.into(),
            intent: intent.as_ref(),
            expected_revision: None,
            now_ms: clock::unix_ms(),
        };
        guard.write(&mut self.connection, &write, |transaction| {
            put(transaction, scope, report)
        })
    }

    /// Raises the fence without a write. From then on, the guard refuses every earlier holder.
    pub fn barrier(&mut self, guard: &SqliteGuard, scope: &Scope, token: &str) -> Result<Receipt> {
        let now_ms = clock::unix_ms();
        let certificate = guard.verifier().verify(token, now_ms)?;
        Ok(guard.advance(&mut self.connection, scope, &*certificate, now_ms)?)
    }

    /// The author and the epoch of the scope's report.
    pub fn byline(&self, scope: &Scope) -> Result<Option<(String, u64)>> {
        let sql = "SELECT author, epoch FROM report WHERE scope = ?1";
        let row = self
            .connection
            .query_row(sql, [scope.as_str()], |row| row.try_into());
        Ok(row.optional()?)
    }
}

fn put(transaction: &Transaction<'_>, scope: &Scope, by: Byline<'_>) -> rusqlite::Result<Vec<u8>> {
    transaction.execute(
        "INSERT OR REPLACE INTO report
         SELECT ?1, ?2, ?3, count(*), sum(value), max(value) FROM reading",
        params![scope.as_str(), by.0, by.1],
    )?;
    Ok(Vec::new())
}
