//! Implements `guard install`, `forget`, `status` and `repair` for a SQLite file, which holds a guard
//! or a gateway's ledger.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use epoch_core::{ClusterId, Reason, error_chain};
use epoch_guard::repair::{Ahead, FenceHeight};
use epoch_guard::sqlite::{GuardError, RetentionError, SqliteGuard};
use epoch_proto::duration;
use rusqlite::Connection;
use serde_json::json;

use super::status::{self, forgetting_rows};
use crate::args::Globals;
use crate::exit::{CliError, CliResult};
use crate::output::{aligned, remark};
use crate::repairing::{Fresh, RepairArgs, Repairable, other_cluster};
use crate::sqlite_file;

pub(super) fn install(
    cli: &Globals,
    file: &Path,
    settings: &[(String, String)],
    cluster: Option<ClusterId>,
    replaces_cluster: bool,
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
    let db = open_to_write(cli, file)?;
    let failed = |error| failed(file, &error);
    SqliteGuard::install(&db).map_err(failed)?;
    if let Some(cluster) = cluster {
        let named = SqliteGuard::cluster(&db).map_err(failed)?;
        if let Some(named) = named.filter(|named| *named != cluster && !replaces_cluster) {
            let message = format!("the file belongs to cluster {named}, and --pin to {cluster}");
            return Err(CliError::refused(Reason::WrongCluster, message)
                .with_next_step("if the cluster was replaced on purpose, add --replace-pin"));
        }
    }
    if let Some(age) = intent_age {
        SqliteGuard::set_intent_age(&db, age).map_err(|error| not_changed(file, error))?;
    }
    if let Some(cluster) = cluster {
        SqliteGuard::set_cluster(&db, cluster).map_err(failed)?;
    }
    print(cli, file, &db, Ok(Vec::new()))
}

/// Sets the rule for forgetting the scopes under `prefix`, or removes the rule if `after` is `None`.
pub(super) fn forget(
    cli: &Globals,
    file: &Path,
    prefix: &str,
    after: Option<Duration>,
) -> CliResult<ExitCode> {
    let db = open_to_write(cli, file)?;
    let changed = match after {
        Some(after) => SqliteGuard::forget(&db, prefix, after),
        None => SqliteGuard::stop_forgetting(&db, prefix),
    };
    changed.map_err(|error| not_changed(file, error))?;
    print(cli, file, &db, Ok(Vec::new()))
}

/// Prints the status. The file has no trust bundle, so only the cluster can tell what is ahead of it.
pub(super) async fn status(cli: &Globals, file: &Path) -> CliResult<ExitCode> {
    let issued = status::ask_cluster(cli).await;
    let db = sqlite_file::open_to_read(cli, file).map_err(|error| unusable(file, &*error))?;
    let failed = |error| failed(file, &error);
    let named = SqliteGuard::cluster(&db).map_err(failed)?;
    let ahead = match issued.filter(|issued| named.is_none_or(|named| named == issued.cluster)) {
        Some(issued) => {
            let found = SqliteGuard::ahead(&db, issued.ceiling).map_err(failed)?;
            issued.confirm(found).await
        }
        None => {
            remark(
                "cannot tell whether a fence is ahead of the cluster: the file's cluster has not \
                 answered at --endpoints",
            );
            Ok(Vec::new())
        }
    };
    print(cli, file, &db, ahead)
}

pub(super) async fn repair(cli: &Globals, file: &Path, args: RepairArgs) -> CliResult {
    let db = open_to_write(cli, file)?;
    args.run(cli, &mut GuardedFile { file, db }).await
}

struct GuardedFile<'a> {
    file: &'a Path,
    db: Connection,
}

impl Repairable for GuardedFile<'_> {
    async fn ahead(&mut self, cluster: ClusterId, ceiling: FenceHeight) -> CliResult<Vec<Ahead>> {
        let failed = |error| failed(self.file, &error);
        match SqliteGuard::cluster(&self.db).map_err(failed)? {
            Some(named) if named == cluster => {
                SqliteGuard::ahead(&self.db, ceiling).map_err(failed)
            }
            Some(named) => Err(other_cluster(named, cluster)),
            None => Err(
                CliError::refused(Reason::WrongCluster, "the file names no cluster yet")
                    .with_next_step("run `epochctl guard install --pin PIN` on it first"),
            ),
        }
    }

    async fn replace(&mut self, found: &Ahead, fresh: &Fresh<'_>) -> CliResult<bool> {
        SqliteGuard::replace_ahead(
            &self.db,
            found,
            fresh.certificate,
            epoch_os::clock::unix_ms(),
        )
        .map_err(|error| failed(self.file, &error))
    }
}

fn open_to_write(cli: &Globals, file: &Path) -> CliResult<Connection> {
    sqlite_file::open_to_write(cli, file).map_err(|error| unusable(file, &*error))
}

fn not_changed(file: &Path, error: RetentionError) -> CliError {
    match error {
        RetentionError::Guard(error) => failed(file, &error),
        error => CliError::usage(error, "`epochctl guard status` shows the settings"),
    }
}

/// Prints the status. The settings and rules have the same JSON as in the PostgreSQL guard's status.
fn print(
    cli: &Globals,
    file: &Path,
    db: &Connection,
    ahead: CliResult<Vec<Ahead>>,
) -> CliResult<ExitCode> {
    let retention = SqliteGuard::retention(db).map_err(|error| failed(file, &error))?;
    let cluster = SqliteGuard::cluster(db).map_err(|error| failed(file, &error))?;
    let intent_age = duration::exact(retention.intent_age);
    let forgetting: Vec<_> = retention.forgetting.into_iter().map(|rule| {
        let floor = rule.floor.map(|(incarnation, epoch)| json!({"incarnation": incarnation, "epoch": epoch}));
        json!({"prefix": rule.prefix, "after_ms": rule.after.map(duration::ceil_ms), "floor": floor})
    }).collect();
    let mut status = json!({
        "cluster": cluster, "settings": {"intent_age": intent_age}, "forgetting": forgetting,
        "ahead": [], "problems": [],
    });
    status::add_ahead(&mut status, ahead);
    for table in SqliteGuard::unprotected(db).map_err(|error| failed(file, &error))? {
        let problem = format!(
            "the protected table {table} has lost its triggers, so it takes writes without a \
             certificate, and guarded writes fail"
        );
        let next_step = "call protect again, or delete its row from epoch_protected";
        status::add_problem(&mut status, true, &problem, next_step);
    }
    let cluster = cluster.map_or_else(|| "none yet".to_owned(), |cluster| cluster.to_string());
    let mut rows = vec![("cluster", cluster), ("intent_age", intent_age)];
    rows.extend(forgetting.iter().flat_map(forgetting_rows));
    rows.extend(status::problem_rows(&status));
    let text = aligned(rows.into_iter().map(|(name, text)| [name.to_owned(), text]));
    cli.printer.result(&status, || text)?;
    Ok(status::exit_code(&status))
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
