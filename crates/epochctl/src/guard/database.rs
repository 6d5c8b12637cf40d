//! The connection to a guarded database, and its errors as [`CliError`]s.

use std::time::Duration;

use epoch_core::{Reason, error_chain, trimmed};
use epoch_guard::postgres::{GuardError, PostgresGuard, Schema, SqlRefusal, VERSION};
use serde_json::Value;
use sqlx::postgres::{PgConnectOptions, PgRow};
use sqlx::{AssertSqlSafe, Connection as _, PgConnection, Row as _};

use crate::args::Globals;
use crate::exit::{CliError, CliResult, UNAVAILABLE};

#[derive(Debug, clap::Args)]
pub(crate) struct DatabaseArgs {
    /// postgresql://USER@HOST:PORT/DATABASE. As with psql, PGPASSWORD, ~/.pgpass and the other PG
    /// variables supply what it leaves out.
    // Not parsed by clap, which would repeat a malformed URL with its password.
    #[arg(long, value_name = "URL")]
    #[arg(env = "EPOCHCTL_DATABASE", hide_env_values = true)]
    database: String,
    /// The guard's schema.
    #[arg(long, default_value_t, value_name = "NAME")]
    pub(super) schema: Schema,
}

/// Its queries are written for the schema `epoch_guard`, and rewritten for the configured one.
pub(super) struct GuardConnection {
    pub(super) driver: PgConnection,
    schema: Schema,
    /// How long to wait for a lock.
    deadline: Duration,
}

impl DatabaseArgs {
    pub(super) async fn open(&self, cli: &Globals) -> CliResult<GuardConnection> {
        let (options, deadline) = (options(&self.database)?, cli.deadline);
        let address = match options.get_socket() {
            Some(folder) => folder.display().to_string(),
            None => format!("{}:{}", options.get_host(), options.get_port()),
        };
        let unreachable = |why: &str| {
            let message = format!("cannot connect to PostgreSQL at {address}: {why}");
            CliError::unavailable(message, "check --database, and that the server runs")
        };
        let connected = tokio::time::timeout(deadline, PgConnection::connect_with(&options)).await;
        match connected.map_err(|_elapsed| unreachable("no answer within --deadline"))? {
            Ok(driver) => Ok(GuardConnection {
                driver,
                schema: self.schema.clone(),
                deadline,
            }),
            Err(sqlx::Error::Database(refused)) => Err(CliError::local(
                format!("PostgreSQL at {address} refuses: {}", refused.message()),
                "check the role, password and database in --database",
            )),
            Err(error) => Err(unreachable(&error.to_string())),
        }
    }
}

impl GuardConnection {
    pub(super) fn guard(&self) -> PostgresGuard {
        PostgresGuard::new(self.schema.clone())
    }

    /// READ COMMITTED whatever the default, so that a statement after a wait sees the commits
    /// that it waited for.
    pub(super) async fn begin(&mut self) -> CliResult {
        let ms = i32::try_from(self.deadline.as_millis()).map_or(i32::MAX, |ms| ms.max(1));
        let begin = format!("BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL lock_timeout = {ms}");
        self.script(begin).await
    }

    /// Begins a transaction as the owner of a guard of this version.
    pub(super) async fn begin_as_owner(&mut self) -> CliResult {
        self.begin().await?;
        if !self.become_owner().await? {
            let schema = self.schema.clone();
            return Err(GuardError::NotInstalled { schema }.into());
        }
        self.require_version().await
    }

    /// Acts as the guard's owner until the transaction ends. False if no guard is installed.
    pub(super) async fn become_owner(&mut self) -> CliResult<bool> {
        let sql = "SELECT to_jsonb(relowner::regrole::text) FROM pg_class
            WHERE oid = to_regclass('epoch_guard.migration')";
        let Value::String(owner) = self.json(sql, &[]).await? else {
            return Ok(false);
        };
        self.script(format!("SET LOCAL ROLE {owner}")).await?;
        Ok(true)
    }

    pub(super) async fn require_version(&mut self) -> CliResult {
        let sql = format!("SELECT epoch_guard.require_version({VERSION})");
        self.call(&sql, &[]).await
    }

    pub(super) async fn commit(&mut self) -> CliResult {
        self.script("COMMIT".to_owned()).await
    }

    /// Runs statements without rewriting the schema.
    pub(super) async fn script(&mut self, sql: String) -> CliResult {
        let ran = sqlx::raw_sql(AssertSqlSafe(sql)).execute(&mut self.driver);
        ran.await.map(drop).map_err(sql_error)
    }

    pub(super) async fn call(&mut self, sql: &str, arguments: &[&str]) -> CliResult {
        self.first_row(sql, arguments).await.map(drop)
    }

    /// The first row of a query for one JSON value; null without a row.
    pub(super) async fn json(&mut self, sql: &str, arguments: &[&str]) -> CliResult<Value> {
        let sql = format!("SELECT coalesce(value::text, 'null') FROM ({sql}) result (value)");
        let Some(row) = self.first_row(&sql, arguments).await? else {
            return Ok(Value::Null);
        };
        serde_json::from_str(row.try_get(0).map_err(sql_error)?)
            .map_err(|error| CliError::local(format!("PostgreSQL's JSON: {error}"), "report it"))
    }

    async fn first_row(&mut self, sql: &str, arguments: &[&str]) -> CliResult<Option<PgRow>> {
        // Not a named statement: behind PgBouncer, another client would find the name taken.
        let mut query = sqlx::query(AssertSqlSafe(self.schema.apply(sql))).persistent(false);
        for argument in arguments {
            query = query.bind(*argument);
        }
        let rows = query.fetch_all(&mut self.driver).await;
        Ok(rows.map_err(sql_error)?.into_iter().next())
    }
}

/// Also takes SQLAlchemy's `postgresql+driver://`. No message repeats the URL: it may hold a password.
fn options(url: &str) -> CliResult<PgConnectOptions> {
    let malformed = |why: &str| {
        CliError::usage(
            format!("--database {why}"),
            "write postgresql://USER:PASSWORD@HOST:PORT/DATABASE, with %40 for an @ in a password",
        )
    };
    let url = trimmed(url);
    let scheme = url.split_once("://").map_or("", |(scheme, _)| scheme);
    let scheme = scheme.split('+').next().unwrap_or(scheme).to_lowercase();
    if !["postgres", "postgresql"].contains(&scheme.as_str()) {
        return Err(malformed("is not a PostgreSQL URL"));
    }
    match url.parse::<PgConnectOptions>() {
        // PgBouncer refuses startup parameters that it does not know.
        Ok(options) => Ok(options.extra_float_digits(None)),
        Err(error) => Err(malformed(&format!("cannot be read ({error})"))),
    }
}

fn sql_error(error: sqlx::Error) -> CliError {
    if let Some(refusal) = SqlRefusal::find(&error) {
        return refused(refusal);
    }
    let Some(reported) = error.as_database_error() else {
        let message = format!("the call to PostgreSQL failed: {error}");
        return CliError::local(message, "run the command again").with_code(UNAVAILABLE);
    };
    let hint = reported.try_downcast_ref::<sqlx::postgres::PgDatabaseError>();
    let next_step = match reported.code().as_deref() {
        Some("42501") => "connect as the guard's owner, or as a member of that role",
        Some("55P03") => "end the open transaction that holds it (see pg_stat_activity), and retry",
        Some("22P05") => "give a --prefix that leaves out scopes which this encoding cannot hold",
        Some("55000" | "25006") => "connect to the primary, not to a standby",
        _ => hint.and_then(|e| e.hint()).unwrap_or("nothing was changed"),
    };
    CliError::local(
        format!("PostgreSQL says: {}", reported.message()),
        next_step,
    )
}

fn refused(refusal: SqlRefusal) -> CliError {
    match refusal.reason {
        Reason::InvalidArgument => CliError::usage(refusal.message, refusal.next_step),
        reason => CliError::refused(reason, refusal.message).with_next_step(refusal.next_step),
    }
}

impl From<GuardError> for CliError {
    fn from(error: GuardError) -> Self {
        match error {
            GuardError::Refused { refusal, .. } => refused(*refusal),
            // These messages end with their own next step.
            error => Self {
                reason: error.reason().as_str(),
                ..Self::local(error_chain(&error), "")
            },
        }
    }
}
