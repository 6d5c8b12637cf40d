//! Reads the refusals of guards and gateways. A gateway's ledger has the tables of a guard.

use std::path::Path;

use epoch_core::error_chain;
use epoch_guard::postgres::Schema;
use epoch_guard::sqlite::{GuardError, SqliteGuard};
use serde::Serialize;

use crate::args::Globals;
use crate::commands::guard::DatabaseArgs;
use crate::exit::{CliError, CliResult};
use crate::output::remark;
use crate::{sqlite_file, times};

/// The most refusals that are read from one source: ten times what a guard keeps by default.
const READ_MAX: u64 = 100_000;

#[derive(Debug, Default, PartialEq, clap::Args)]
pub(super) struct RefusalSources {
    /// Also show the refusals in a guard's database or a gateway's ledger: a PostgreSQL URL or a SQLite
    /// file. Nothing is written to it. Repeatable.
    #[arg(long, value_name = "URL|FILE")]
    database: Vec<String>,
    /// The guard's schema in PostgreSQL.
    #[arg(long, default_value_t, value_name = "NAME")]
    schema: Schema,
}

/// A refusal that a guard or a gateway has recorded. The field names are a stable interface.
#[derive(Debug, Serialize)]
pub(super) struct RecordedRefusal {
    /// The time of the refusal, by the resource's clock.
    pub(super) at_ms: u64,
    /// The file, or the database's name.
    pub(super) source: String,
    pub(super) operation: String,
    /// The scope. It is empty if a gateway could not verify the certificate.
    pub(super) scope: String,
    pub(super) reason: String,
    message: String,
    pub(super) holder: Option<String>,
    incarnation: Option<String>,
    pub(super) epoch: Option<u64>,
    intent: Option<String>,
}

/// Converts the records of the PostgreSQL guard or of the SQLite guard, and orders them oldest first.
/// The two guards' records have different types.
macro_rules! recorded {
    ($records:expr, $source:expr) => {
        $records
            .into_iter()
            .rev()
            .map(|record| RecordedRefusal {
                at_ms: record.at_ms,
                source: $source.to_owned(),
                operation: record.operation,
                scope: Option::from(record.scope).unwrap_or_default(),
                reason: record.reason,
                message: record.message,
                holder: record.holder,
                incarnation: record.incarnation,
                epoch: record.epoch,
                intent: record.intent,
            })
            .collect::<Vec<_>>()
    };
}

impl RefusalSources {
    /// Returns the refusals of all sources, oldest first.
    pub(super) async fn read(&self, cli: &Globals) -> CliResult<Vec<RecordedRefusal>> {
        let mut all = Vec::new();
        let mut seen = std::collections::BTreeSet::new();
        let sources = self
            .database
            .iter()
            .map(|source| epoch_core::trimmed(source));
        for given in sources.filter(|source| seen.insert(*source)) {
            let (found, name) = if given.contains("://") {
                let database = DatabaseArgs::new(given, &self.schema);
                let (name, records) = database.refusals(cli, READ_MAX).await?;
                (recorded!(records, name), name)
            } else {
                (in_file(cli, given)?, given.to_owned())
            };
            remark(match found.len() as u64 {
                READ_MAX => format!("only the latest {READ_MAX} refusals of {name} were read"),
                _ => format!("{name} {}", reach(&found)),
            });
            all.extend(found);
        }
        all.sort_by_key(|refusal| refusal.at_ms);
        Ok(all)
    }
}

fn reach(found: &[RecordedRefusal]) -> String {
    let Some(oldest) = found.first().map(|refusal| times::local(refusal.at_ms)) else {
        return "has no refusals".to_owned();
    };
    match found
        .iter()
        .filter(|refusal| refusal.scope.is_empty())
        .count()
    {
        0 => format!("has its oldest refusal at {oldest}"),
        count => format!(
            "has its oldest refusal at {oldest}, and {count} without a scope, as for an expired \
             certificate; `epoch-gateway refusals` lists those"
        ),
    }
}

fn in_file(cli: &Globals, given: &str) -> CliResult<Vec<RecordedRefusal>> {
    let path = Path::new(given);
    // `given` may be a mistyped URL or a connection string with a password, which the error must not
    // quote.
    let is_secret = given.contains([':', '=', '@']) && !path.exists();
    let name = if is_secret { "--database" } else { given };
    let unreadable = |why: &str| {
        let next_step = "give the SQLite file or the postgresql:// URL of a guard or a ledger";
        CliError::usage(
            format!("cannot read refusals from {name}: {why}"),
            next_step,
        )
    };
    let connection =
        sqlite_file::open_to_read(cli, path).map_err(|error| unreadable(&error.to_string()))?;
    match SqliteGuard::refusals(&connection, READ_MAX) {
        Ok(records) => Ok(recorded!(records, given)),
        Err(GuardError::NotInstalled) => Err(unreadable("it has no tables of a guard")),
        Err(error) => Err(unreadable(&error_chain(&error))),
    }
}
