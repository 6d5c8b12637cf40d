//! Implements the guarded resource with a SQLite file. Each operation opens its own connection.

use std::sync::Arc;

use anyhow::Result;
use epoch_core::Reason;
use epoch_guard::sqlite::{SqliteGuard, SqliteSettings, Write, WriteError};
use rusqlite::Connection;
use tempfile::TempDir;

use super::{Inside, RACE_OVERLAP, WrittenRow, row_of};
use crate::caller::HeldGrant;
use crate::run::Run;

pub(super) struct SqliteResource {
    folder: TempDir,
    guard: Arc<SqliteGuard>,
}

fn guard(run: &Run) -> Arc<SqliteGuard> {
    let verifier = Arc::clone(run.caller.trust.verifier());
    Arc::new(SqliteGuard::new(verifier, SqliteSettings::default()))
}

impl SqliteResource {
    pub(super) fn create(run: &Run) -> Result<Self> {
        let resource = Self {
            folder: tempfile::tempdir()?,
            guard: guard(run),
        };
        let connection = resource.connect()?;
        SqliteGuard::install(&connection)?;
        connection
            .execute_batch("CREATE TABLE written (scope TEXT, incarnation TEXT, epoch INT)")?;
        SqliteGuard::protect(&connection, "written")?;
        Ok(resource)
    }

    pub(super) fn trust(&mut self, run: &Run) {
        self.guard = guard(run);
    }

    fn connect(&self) -> Result<Connection> {
        Ok(Connection::open(self.folder.path().join("resource.db"))?)
    }

    pub(super) async fn write(&self, grant: &HeldGrant, inside: Inside) -> Result<Option<Reason>> {
        let mut connection = self.connect()?;
        let guard = Arc::clone(&self.guard);
        let row = row_of(grant)?;
        let grant = grant.clone();
        let write = move || {
            let write = Write {
                scope: &grant.scope,
                certificate: grant.certificate.as_str().into(),
                intent: None,
                expected_revision: None,
                now_ms: epoch_os::clock::unix_ms(),
            };
            guard.write(&mut connection, &write, |transaction| {
                if inside.is_some_and(|inside| inside.send(()).is_ok()) {
                    std::thread::sleep(RACE_OVERLAP);
                }
                transaction
                    .execute("INSERT INTO written VALUES (?, ?, ?)", row)
                    .map(|_| Vec::new())
            })
        };
        match tokio::task::spawn_blocking(write).await? {
            Ok(_admitted) => Ok(None),
            Err(WriteError::Guard(error)) if error.refusal().is_some() => Ok(Some(error.reason())),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) fn barrier(&self, grant: &HeldGrant) -> Result<()> {
        let token = grant.certificate.as_str();
        self.guard.advance(
            &mut self.connect()?,
            &grant.scope,
            token,
            epoch_os::clock::unix_ms(),
        )?;
        Ok(())
    }

    pub(super) fn rows(&self) -> Result<Vec<WrittenRow>> {
        let connection = self.connect()?;
        let mut select = connection.prepare("SELECT * FROM written ORDER BY rowid")?;
        let rows = select.query_map([], |row| row.try_into())?;
        Ok(rows.collect::<Result<_, _>>()?)
    }
}
