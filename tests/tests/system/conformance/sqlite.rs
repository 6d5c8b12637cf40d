//! The SQLite guard as a resource for the suite.

use std::env;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Result, ensure};
use epoch_core::{CachedVerifier, Pin, Refusal, Scope, SignedBundle, Trust, Verifier};
use epoch_guard::conformance::{
    Answer, Change, Failure, KeptRefusal, Pause, Request, Resource, State, Suite,
};
use epoch_guard::sqlite::{GuardError, SqliteGuard, SqliteSettings, Write, WriteError};
use parking_lot::Mutex;
use rusqlite::trace::{TraceEvent, TraceEventCodes};
use rusqlite::{Connection, ErrorCode, Transaction};
use rustix::process::{Signal, getpid, kill_process};

use super::{any, passed, suite};

/// This variable is set for a child process that runs this same test program. The child sends one
/// request, and is killed partway through it.
const CRASH: &str = "EPOCHD_TEST_CRASH";
const TEST: &str = "conformance::sqlite::sqlite_conforms";

/// Statements that try to bypass the guard. Unlike PostgreSQL's guard, this guard does not tell
/// scopes apart, and trusts anyone who can drop a trigger.
const BYPASSES: &[&str] = &[
    "INSERT INTO note (scope, entry) VALUES (?1, '')",
    "UPDATE note SET entry = '' WHERE scope = ?1",
    "DELETE FROM note WHERE scope = ?1",
    "REPLACE INTO note SELECT number, scope, '' FROM note WHERE scope = ?1",
    "UPDATE epoch_fence SET epoch = 1 WHERE scope = ?1",
    "DELETE FROM epoch_fence WHERE scope = ?1",
];

struct SqliteNotes {
    path: PathBuf,
    guard: SqliteGuard,
    idle: Mutex<Vec<Connection>>,
}

impl SqliteNotes {
    fn new(path: PathBuf, trust: Trust) -> Self {
        let verifier = Arc::new(CachedVerifier::new(Verifier::pinned(trust), &[7; 16]));
        // SQLite does not show who waits for a lock. With a time-out of 0, it reports the wait as
        // an error instead.
        let settings = SqliteSettings {
            busy_timeout_ms: 0,
            ..SqliteSettings::default()
        };
        Self {
            path,
            guard: SqliteGuard::new(verifier, settings),
            idle: Mutex::default(),
        }
    }

    fn create(folder: &Path, suite: &Suite, journal_mode: &str) -> Result<Self, Failure> {
        let notes = Self::new(folder.join("notes.db"), Trust::new(suite.pin()));
        notes.adopt(suite.bundle())?;
        notes.with(|connection| {
            connection.pragma_update(None, "journal_mode", journal_mode)?;
            SqliteGuard::install(connection)?;
            connection.execute_batch(
                "CREATE TABLE note (number INTEGER PRIMARY KEY, scope TEXT, entry TEXT);
                CREATE INDEX note_by_scope ON note (scope)",
            )?;
            Ok(SqliteGuard::protect(connection, "note")?)
        })?;
        Ok(notes)
    }

    fn with<T>(
        &self,
        work: impl FnOnce(&mut Connection) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let idle = || self.idle.lock();
        let connection = idle().pop();
        let mut connection = match connection {
            Some(connection) => connection,
            None => {
                let connection = Connection::open(&self.path)?;
                // Flushes are not needed, because a killed process loses nothing that it has
                // written.
                connection.pragma_update(None, "synchronous", "OFF")?;
                connection
            }
        };
        let result = work(&mut connection);
        idle().push(connection);
        result
    }

    fn answer(&self, connection: &mut Connection, request: &Request) -> Result<Answer, Failure> {
        let now_ms = u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis())?;
        let (scope, certificate) = (&request.scope, request.certificate.as_deref());
        let Some(change) = &request.write else {
            let receipt = self.guard.advance(connection, scope, certificate, now_ms);
            let raised = receipt.map(|receipt| receipt.raised);
            return raised.map_or_else(refused, |raised| Ok(Answer::Advanced { raised }));
        };
        let intent = change.intent()?;
        let write = Write {
            scope,
            certificate: certificate.into(),
            intent: intent.as_ref(),
            expected_revision: change.expected_revision,
            now_ms,
        };
        let business = |transaction: &Transaction<'_>| {
            let (scope, append) = (scope.as_str(), "INSERT INTO note VALUES (NULL, ?1, ?2)");
            match change.change {
                Change::Clear => transaction.execute("DELETE FROM note WHERE scope = ?1", [scope]),
                _ => transaction.execute(append, [scope, &change.payload]),
            }?;
            match change.change {
                Change::AppendAndFail => Err(rusqlite::Error::InvalidQuery),
                _ => Ok(change.outcome.clone()),
            }
        };
        match self.guard.write(connection, &write, business) {
            Ok(admitted) => Ok(Answer::Admitted {
                revision: admitted.revision,
                outcome: admitted.outcome,
                replayed: admitted.replayed,
            }),
            Err(WriteError::Guard(error)) => refused(error),
            Err(WriteError::Business(rusqlite::Error::InvalidQuery)) => Ok(Answer::Failed),
            Err(error) => Err(error.into()),
        }
    }
}

fn refused(error: GuardError) -> Result<Answer, Failure> {
    match error {
        GuardError::Refused { refusal, .. } => Ok(Answer::Refused {
            reason: refusal.reason(),
            intent_recorded: matches!(
                refusal,
                Refusal::Superseded { intent_recorded, .. } if intent_recorded
            ),
        }),
        GuardError::Locked { .. } => Ok(Answer::Conflict),
        error => Err(error.into()),
    }
}

impl Resource for SqliteNotes {
    fn adopt(&self, bundle: &SignedBundle) -> Result<(), Failure> {
        self.guard.verifier().adopt(std::slice::from_ref(bundle))?;
        Ok(())
    }

    fn send(&self, request: &Request, pause: Pause) -> Result<Answer, Failure> {
        self.with(|connection| {
            let before_statement = move |event: TraceEvent<'_>| {
                // The trace shows the statements of triggers as SQL comments. Skip those.
                if matches!(event, TraceEvent::Stmt(_, sql) if !sql.starts_with("--")) {
                    pause();
                }
            };
            connection.trace_v2(TraceEventCodes::SQLITE_TRACE_STMT, Some(before_statement))?;
            let answer = self.answer(connection, request);
            connection.trace_v2(TraceEventCodes::empty(), None::<fn(TraceEvent<'_>)>)?;
            answer
        })
    }

    fn crash(&self, request: &Request, step: usize) -> Result<bool, Failure> {
        let trust = self.guard.verifier().trust().ok_or("not pinned")?;
        let (pin, trust) = (trust.pin().to_string(), trust.to_json());
        let order = serde_json::to_string(&(&self.path, pin, trust, request, step))?;
        let mut copy = Command::new(env::current_exe()?);
        let ended = copy.args(["--exact", TEST]).env(CRASH, order).output()?;
        match ended.status.signal() {
            Some(signal) if signal == Signal::KILL.as_raw() => Ok(true),
            None if ended.status.success() => Ok(false),
            _ => Err(format!("the sender failed: {ended:?}").into()),
        }
    }

    fn waiting(&self) -> Result<usize, Failure> {
        Ok(0)
    }

    fn read(&self, scope: &Scope) -> Result<State, Failure> {
        self.with(|connection| {
            let fence = SqliteGuard::fence(connection, scope)?;
            let sql = "SELECT entry FROM note WHERE scope = ?1 ORDER BY number";
            let mut statement = connection.prepare_cached(sql)?;
            let entries = statement.query_map([scope.as_str()], |row| row.get(0))?;
            Ok(State {
                fence: fence.map(|fence| (fence.incarnation, fence.epoch)),
                revision: SqliteGuard::revision(connection, scope)?,
                entries: entries.collect::<Result<_, _>>()?,
            })
        })
    }

    fn refusals(&self, scope: &Scope) -> Result<Vec<KeptRefusal>, Failure> {
        let mut records = self.with(|connection| Ok(SqliteGuard::refusals(connection, 100)?))?;
        records.retain(|record| record.scope == scope.as_str());
        let kept = records.into_iter().map(|record| KeptRefusal {
            reason: record.reason,
            holder: record.holder,
            epoch: record.epoch,
            intent: record.intent,
        });
        Ok(kept.collect())
    }

    fn bypass(&self, scope: &Scope, way: usize, _: &Request) -> Result<Option<String>, Failure> {
        let Some(sql) = BYPASSES.get(way) else {
            return Ok(None);
        };
        let by_trigger = Some(ErrorCode::ConstraintViolation);
        self.with(
            |connection| match connection.execute(sql, [scope.as_str()]) {
                Err(error) if error.sqlite_error_code() != by_trigger => Err(error.into()),
                _ => Ok(Some((*sql).to_owned())),
            },
        )
    }
}

/// Sends a request, and kills this process at the given pause point.
fn send_and_die(order: &str) -> Result<(), Failure> {
    let (path, pin, trust, request, step): (PathBuf, String, String, Request, usize) =
        serde_json::from_str(order)?;
    let notes = SqliteNotes::new(
        path,
        Trust::from_json(pin.parse::<Pin>()?, trust.as_bytes())?,
    );
    let reached = AtomicUsize::new(0);
    let pause: Pause = Arc::new(move || {
        if reached.fetch_add(1, Ordering::Relaxed) == step {
            assert!(kill_process(getpid(), Signal::KILL).is_ok());
        }
    });
    notes.send(&request, Arc::clone(&pause))?;
    pause();
    Ok(())
}

#[test]
fn sqlite_conforms() -> Result<()> {
    if let Ok(order) = env::var(CRASH) {
        return send_and_die(&order).map_err(any);
    }
    for journal_mode in ["WAL", "DELETE"] {
        let (suite, folder) = (suite()?, tempfile::tempdir()?);
        let notes = SqliteNotes::create(folder.path(), &suite, journal_mode).map_err(any)?;
        passed(journal_mode, &suite.run(&notes))?;
    }
    Ok(())
}

#[test]
fn a_broken_resource_and_an_unknown_case_give_a_report_that_fails() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let suite = || Suite::new().map_err(any);
    let nowhere = SqliteNotes::new(folder.path().join("no/such.db"), Trust::new(suite()?.pin()));
    let report = suite()?.run(&nowhere);
    ensure!(
        report.failures().count() == Suite::names().count(),
        "{report}"
    );
    let report = suite()?.only(&["Replay?"]).run(&nowhere);
    ensure!(
        !report.passed() && report.to_string().contains(", replay, "),
        "{report}"
    );
    Ok(())
}
