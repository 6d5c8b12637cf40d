//! The connection to a guarded database, and its errors as failures of the command line.

use std::time::Duration;

use epoch_core::{Reason, error_chain, trimmed};
use epoch_guard::postgres::{GuardError, PostgresGuard, Schema, SqlRefusal, VERSION};
use serde_json::Value;
use sqlx::postgres::{PgConnectOptions, PgRow};
use sqlx::{AssertSqlSafe, Connection as _, PgConnection, Row as _};

use crate::args::Database;
use crate::exit::{Failure, UNAVAILABLE};

/// Its statements name the schema `epoch_guard`, and run in the one that was asked for.
pub(super) struct Connection {
    pub(super) driver: PgConnection,
    schema: Schema,
    /// How long a lock is waited for.
    deadline: Duration,
}

impl Connection {
    pub(super) async fn open(database: &Database, deadline: Duration) -> Result<Self, Failure> {
        let options = options(&database.url)?;
        let place = match options.get_socket() {
            Some(folder) => folder.display().to_string(),
            None => format!("{}:{}", options.get_host(), options.get_port()),
        };
        let unreachable = |why: &str| Failure {
            code: UNAVAILABLE,
            reason: "UNAVAILABLE".to_owned(),
            message: format!("cannot connect to PostgreSQL at {place}: {why}"),
            next_step: "check --database, and that the server runs".to_owned(),
        };
        let connected = tokio::time::timeout(deadline, PgConnection::connect_with(&options)).await;
        match connected.map_err(|_elapsed| unreachable("no answer within --deadline"))? {
            Ok(driver) => Ok(Self {
                driver,
                schema: database.schema.clone(),
                deadline,
            }),
            Err(sqlx::Error::Database(refused)) => Err(Failure::local(
                format!("PostgreSQL at {place} refuses: {}", refused.message()),
                "check the role, password and database in --database",
            )),
            Err(error) => Err(unreachable(&error.to_string())),
        }
    }

    pub(super) fn guard(&self) -> PostgresGuard {
        PostgresGuard::new(self.schema.clone())
    }

    /// READ COMMITTED whatever the default, so that a statement after a wait sees what happened.
    pub(super) async fn begin(&mut self) -> Result<(), Failure> {
        let ms = self
            .deadline
            .as_millis()
            .clamp(1, i32::MAX.unsigned_abs().into());
        let begin = format!("BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL lock_timeout = {ms}");
        self.script(begin).await
    }

    /// Begins a transaction as the owner of a guard of this version.
    pub(super) async fn begin_as_owner(&mut self) -> Result<(), Failure> {
        self.begin().await?;
        if !self.become_owner().await? {
            let schema = self.schema.clone();
            return Err(GuardError::NotInstalled { schema }.into());
        }
        self.require_version().await
    }

    /// Acts as the guard's owner until the transaction ends. False if no guard is installed.
    pub(super) async fn become_owner(&mut self) -> Result<bool, Failure> {
        let sql = "SELECT to_jsonb(relowner::regrole::text) FROM pg_class
            WHERE oid = to_regclass('epoch_guard.migration')";
        let Value::String(owner) = self.json(sql, &[]).await? else {
            return Ok(false);
        };
        self.script(format!("SET LOCAL ROLE {owner}")).await?;
        Ok(true)
    }

    pub(super) async fn require_version(&mut self) -> Result<(), Failure> {
        let sql = format!("SELECT epoch_guard.require_version({VERSION})");
        self.call(&sql, &[]).await
    }

    pub(super) async fn commit(&mut self) -> Result<(), Failure> {
        self.script("COMMIT".to_owned()).await
    }

    /// Runs statements as they are.
    pub(super) async fn script(&mut self, sql: String) -> Result<(), Failure> {
        let ran = sqlx::raw_sql(AssertSqlSafe(sql)).execute(&mut self.driver);
        ran.await.map(drop).map_err(failure)
    }

    pub(super) async fn call(&mut self, sql: &str, arguments: &[&str]) -> Result<(), Failure> {
        self.first_row(sql, arguments).await.map(drop)
    }

    /// The first row of a query for one JSON value; null without a row.
    pub(super) async fn json(&mut self, sql: &str, arguments: &[&str]) -> Result<Value, Failure> {
        let sql = format!("SELECT coalesce(value::text, 'null') FROM ({sql}) result (value)");
        let Some(row) = self.first_row(&sql, arguments).await? else {
            return Ok(Value::Null);
        };
        serde_json::from_str(row.try_get(0).map_err(failure)?)
            .map_err(|error| Failure::local(format!("PostgreSQL's JSON: {error}"), "report it"))
    }

    async fn first_row(&mut self, sql: &str, arguments: &[&str]) -> Result<Option<PgRow>, Failure> {
        // Not a named statement: behind PgBouncer, another client would find the name taken.
        let mut query = sqlx::query(AssertSqlSafe(self.schema.apply(sql))).persistent(false);
        for argument in arguments {
            query = query.bind(*argument);
        }
        let rows = query.fetch_all(&mut self.driver).await;
        Ok(rows.map_err(failure)?.into_iter().next())
    }
}

/// Also takes SQLAlchemy's `postgresql+driver://`. No message repeats the URL: it may hold a password.
fn options(url: &str) -> Result<PgConnectOptions, Failure> {
    let malformed = |why: &str| {
        Failure::usage(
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

fn failure(error: sqlx::Error) -> Failure {
    if let Some(refusal) = SqlRefusal::find(&error) {
        return refused(refusal);
    }
    let Some(said) = error.as_database_error() else {
        let message = format!("the call to PostgreSQL failed: {error}");
        return Failure::local(message, "run the command again").with_code(UNAVAILABLE);
    };
    let hint = said.try_downcast_ref::<sqlx::postgres::PgDatabaseError>();
    let next_step = match said.code().as_deref() {
        Some("42501") => "connect as the guard's owner, or as a member of that role",
        Some("55P03") => "end the open transaction that holds it (see pg_stat_activity), and retry",
        Some("22P05") => "give a --prefix that leaves out scopes which this encoding cannot hold",
        Some("55000" | "25006") => "connect to the primary, not to a standby",
        _ => hint.and_then(|e| e.hint()).unwrap_or("nothing was changed"),
    };
    Failure::local(format!("PostgreSQL says: {}", said.message()), next_step)
}

fn refused(refusal: SqlRefusal) -> Failure {
    let failure = match refusal.reason {
        Reason::InvalidArgument => Failure::usage(refusal.message, ""),
        reason => Failure::refused(reason, refusal.message),
    };
    Failure {
        next_step: refusal.next_step,
        ..failure
    }
}

impl From<GuardError> for Failure {
    fn from(error: GuardError) -> Self {
        match error {
            GuardError::Refused { refusal, .. } => refused(*refusal),
            // These messages end with their own next step.
            error => Self {
                reason: error.reason().to_string(),
                ..Self::local(error_chain(&error), "")
            },
        }
    }
}
