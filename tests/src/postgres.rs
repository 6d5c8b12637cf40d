//! A real PostgreSQL server and PgBouncer, each on a free port with a temporary folder.

use std::env;
use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use epoch_guard::postgres::{Schema, VERSION, install_sql};
pub use epochctl_drill::launcher::postgres::program;
use epochctl_drill::launcher::postgres::{
    Data, LOOPBACK, LocalPgBouncer, LocalPostgres, PostgresOptions,
};
use epochctl_drill::launcher::stdout_of;
use tempfile::NamedTempFile;
use tokio::process::Command;

use crate::command_line::{ProcessOutput, run};

fn url(port: u16, user: &str, database: &str) -> String {
    format!("postgresql://{user}@{LOOPBACK}:{port}/{database}")
}

/// Returns the script `tests/samples/guard-NAME.sql.gz`.
///
/// # Errors
/// There is no such sample.
pub fn guard_sample(name: &str) -> Result<String> {
    let file = format!("{}/samples/guard-{name}.sql.gz", env!("CARGO_MANIFEST_DIR"));
    let mut gzip = std::process::Command::new("gzip");
    Ok(String::from_utf8(stdout_of(gzip.args(["-dc", &file]))?)?)
}

/// Returns a script that installs the guard of `version`. The older ones come from the output of
/// `epochctl guard sql` in version 0.2.0, which has one transaction for each.
///
/// # Errors
/// The sample cannot be read.
pub fn guard_sql(version: i32) -> Result<String> {
    if version == VERSION {
        return Ok(install_sql(&Schema::default()));
    }
    let steps = guard_sample("steps")?;
    let steps = steps.split_inclusive("\nCOMMIT;\n");
    Ok(steps.take(version.try_into()?).collect())
}

/// A PostgreSQL server with the superuser `test`, and without passwords or `fsync`.
#[derive(Debug)]
pub struct Postgres {
    server: LocalPostgres,
}

/// PgBouncer in transaction mode, for the users `test` and `app`.
#[derive(Debug)]
pub struct PgBouncer {
    server: LocalPgBouncer,
}

impl Postgres {
    /// Starts a new server. Under `scripts/test`, all servers share the result of one `initdb`.
    /// Tests cannot share a running server, because they change roles and watch its locks and
    /// connections.
    ///
    /// # Errors
    /// PostgreSQL is not installed, or does not start.
    pub async fn start() -> Result<Self> {
        Self::start_with(&[]).await
    }

    /// Like [`start`](Self::start), with further settings, each as `name=value`.
    ///
    /// # Errors
    /// PostgreSQL is not installed, or does not start.
    pub async fn start_with(settings: &[&str]) -> Result<Self> {
        let template = env::var_os("EPOCHD_TEST_POSTGRES_TEMPLATE").map(PathBuf::from);
        let options = PostgresOptions {
            data: template.map_or(Data::Empty, Data::Template),
            tcp: true,
            settings: settings.iter().map(ToString::to_string).collect(),
            ..PostgresOptions::new("test")
        };
        let server = LocalPostgres::launch(options).await;
        let server = server.context("PostgreSQL is needed: run this with scripts/test")?;
        Ok(Self { server })
    }

    /// Starts a standby of this server.
    ///
    /// # Errors
    /// The copy fails.
    pub async fn standby(&self) -> Result<Self> {
        let server = self.server.standby().await?;
        Ok(Self { server })
    }

    /// Shuts the server down cleanly.
    ///
    /// # Errors
    /// The server cannot be signalled.
    pub fn stop(&mut self) -> Result<()> {
        self.server.stop()
    }

    /// Starts a stopped server, on the same port.
    ///
    /// # Errors
    /// The server is running, or does not start.
    pub async fn start_again(&mut self) -> Result<()> {
        self.server.start().await
    }

    /// The connection URL.
    #[must_use]
    pub fn url(&self, user: &str, database: &str) -> String {
        url(self.server.port(), user, database)
    }

    /// The server's log.
    #[must_use]
    pub fn log(&self) -> PathBuf {
        self.server.path().join("log")
    }

    /// The server's port on 127.0.0.1.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.server.port()
    }

    /// Runs a script as the superuser, up to its first error. Rows have `|` between their columns.
    ///
    /// # Errors
    /// `psql` cannot be run. An SQL error is exit code 3.
    pub async fn psql(&self, database: &str, sql: &str) -> Result<ProcessOutput> {
        let script = NamedTempFile::new()?;
        fs::write(&script, sql)?;
        let mut psql = Command::new(program("psql"));
        psql.args(["-XAtq", "-vON_ERROR_STOP=1", "-vVERBOSITY=verbose"]);
        psql.args(["-d", &self.url("test", database), "-f"]);
        run(psql.arg(script.path()).env("PGCLIENTENCODING", "UTF8")).await
    }

    /// Runs a script as the superuser, and returns its rows as [`psql`](Self::psql) prints them.
    ///
    /// # Errors
    /// A statement fails.
    pub async fn sql(&self, database: &str, sql: &str) -> Result<String> {
        let output = self.psql(database, sql).await?;
        output.exits(0, &[]).map(|()| output.stdout)
    }

    /// Creates a database with the guard, which trusts `chain`. The database belongs to
    /// `guard_owner`, a role without login. The role `app` is a writer.
    ///
    /// # Errors
    /// A statement fails.
    pub async fn guarded_database(&self, name: &str, pin: &str, chain: &str) -> Result<()> {
        self.guarded_database_at(VERSION, name, pin, chain).await
    }

    /// Like [`guarded_database`](Self::guarded_database), with the guard of `version`.
    ///
    /// # Errors
    /// A statement fails.
    pub async fn guarded_database_at(
        &self,
        version: i32,
        name: &str,
        pin: &str,
        chain: &str,
    ) -> Result<()> {
        let guard = guard_sql(version)?;
        let script = format!(
            "SELECT 'CREATE ROLE guard_owner', 'CREATE ROLE app LOGIN'
                WHERE to_regrole('app') IS NULL \\gexec
            CREATE DATABASE {name} OWNER guard_owner;
            \\connect {name}
            SET ROLE guard_owner;
            {guard}
            SELECT epoch_guard.pin('{pin}'), epoch_guard.allow('app');
            SELECT epoch_guard.import_bundles('{chain}');"
        );
        self.sql("postgres", &script).await.map(drop)
    }

    /// Starts PgBouncer in front of this server.
    ///
    /// # Errors
    /// PgBouncer is not installed, or does not start.
    pub async fn pgbouncer(&self) -> Result<PgBouncer> {
        let settings = [
            "default_pool_size=60",
            "max_client_conn=200",
            "ignore_startup_parameters=extra_float_digits",
        ];
        let users = ["test", "app"];
        let server = LocalPgBouncer::start(self.server.address(), &users, &settings).await?;
        Ok(PgBouncer { server })
    }
}

impl PgBouncer {
    /// The connection URL.
    #[must_use]
    pub fn url(&self, user: &str, database: &str) -> String {
        url(self.server.port(), user, database)
    }
}
