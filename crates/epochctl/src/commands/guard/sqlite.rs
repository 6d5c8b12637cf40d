//! Implements `guard install`, `forget` and `status` for a SQLite file, which holds a guard or a
//! gateway's ledger.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use epoch_core::error_chain;
use epoch_guard::sqlite::{GuardError, RetentionError, SqliteGuard};
use epoch_proto::duration;
use rusqlite::Connection;
use serde_json::json;

use super::status::{age_text, forgetting_rows};
use crate::args::Globals;
use crate::exit::{CliError, CliResult};
use crate::output::aligned;
use crate::sqlite_file;

pub(super) fn install(
    cli: &Globals,
    file: &Path,
    settings: &[(String, String)],
) -> CliResult<ExitCode> {
    let mut intent_age = None;
    for (name, value) in settings {
        let wrong = |why| CliError::usage(why, "write it as --set intent_age=30d");
        if name.trim() != "intent_age" {
            return Err(wrong(format!("a SQLite guard has no setting {name:?}")));
        }
        let age = duration::parse(value);
        intent_age =
            Some(age.map_err(|error| wrong(format!("{value:?} is not a duration: {error}")))?);
    }
    change(cli, file, |db| {
        SqliteGuard::install(db)?;
        intent_age.map_or(Ok(()), |age| SqliteGuard::set_intent_age(db, age))
    })
}

/// Sets the rule for forgetting the scopes under `prefix`, or removes the rule if `after` is `None`.
pub(super) fn forget(
    cli: &Globals,
    file: &Path,
    prefix: &str,
    after: Option<Duration>,
) -> CliResult<ExitCode> {
    change(cli, file, |db| match after {
        Some(after) => SqliteGuard::forget(db, prefix, after),
        None => SqliteGuard::stop_forgetting(db, prefix),
    })
}

pub(super) fn status(cli: &Globals, file: &Path) -> CliResult<ExitCode> {
    let db = sqlite_file::open_to_read(cli, file).map_err(|error| unusable(file, &*error))?;
    print(cli, file, &db)
}

fn change(
    cli: &Globals,
    file: &Path,
    operation: impl FnOnce(&Connection) -> Result<(), RetentionError>,
) -> CliResult<ExitCode> {
    let db = sqlite_file::open_to_write(cli, file).map_err(|error| unusable(file, &*error))?;
    match operation(&db) {
        Ok(()) => print(cli, file, &db),
        Err(RetentionError::Guard(error)) => Err(failed(file, &error)),
        Err(error) => Err(CliError::usage(
            error,
            "`epochctl guard status` shows the settings",
        )),
    }
}

/// Prints the status. The JSON has the same field names as the PostgreSQL guard's status.
fn print(cli: &Globals, file: &Path, db: &Connection) -> CliResult<ExitCode> {
    let retention = SqliteGuard::retention(db).map_err(|error| failed(file, &error))?;
    let intent_age = age_text(duration::ceil_ms(retention.intent_age));
    let forgetting: Vec<_> = retention.forgetting.into_iter().map(|rule| {
        let floor = rule.floor.map(|(incarnation, epoch)| json!({"incarnation": incarnation, "epoch": epoch}));
        json!({"prefix": rule.prefix, "after_ms": rule.after.map(duration::ceil_ms), "floor": floor})
    }).collect();
    let status = json!({"settings": {"intent_age": intent_age}, "forgetting": forgetting});
    let mut rows = vec![("intent_age", intent_age)];
    rows.extend(forgetting.iter().flat_map(forgetting_rows));
    let text = aligned(rows.into_iter().map(|(name, text)| [name.to_owned(), text]));
    cli.printer.result(&status, || text)?;
    Ok(ExitCode::SUCCESS)
}

fn unusable(file: &Path, error: &dyn std::error::Error) -> CliError {
    CliError::usage(
        format!("cannot open --database {}: {error}", file.display()),
        "give a SQLite file that this user may open, or a postgresql:// URL",
    )
}

fn failed(file: &Path, error: &GuardError) -> CliError {
    let file = file.display();
    match error {
        GuardError::NotInstalled => CliError::usage(
            format!("{file} has no tables of a guard"),
            "run `epochctl guard install` on it",
        ),
        GuardError::Locked { .. } => CliError::unavailable(
            format!("another writer has locked {file}"),
            "try again, or give a longer --deadline",
        ),
        GuardError::Sqlite { step, source } => CliError::local(
            format!("cannot {step} in {file}: {source}"),
            "check the file's permissions and its disk",
        ),
        _ => CliError::local(
            format!("{file}: {}", error_chain(error)),
            "nothing was changed",
        ),
    }
}
