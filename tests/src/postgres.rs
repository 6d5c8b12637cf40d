//! A real PostgreSQL server and PgBouncer, each on a free port with a temporary folder.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use epoch_guard::postgres::{STEPS, Schema};
use epoch_launcher::postgres::Daemon;
pub use epoch_launcher::postgres::program;
use rustix::process::Signal;
use tempfile::NamedTempFile;
use tokio::process::Command;

use crate::command_line::{ProcessOutput, run};

const HOST: &str = "127.0.0.1";

fn url(server: &Daemon, user: &str, database: &str) -> String {
    format!("postgresql://{user}@{HOST}:{}/{database}", server.port())
}

/// A PostgreSQL server with the superuser `test`, and without passwords or `fsync`.
#[derive(Debug)]
pub struct Postgres {
    server: Daemon,
}

/// PgBouncer in transaction mode, for the users `test` and `app`.
#[derive(Debug)]
pub struct PgBouncer {
    server: Daemon,
}

impl Postgres {
    /// Starts a new server. Under `scripts/test`, all servers share one `initdb`. Tests cannot share a
    /// running one: they change roles, and watch its locks and connections.
    ///
    /// # Errors
    /// PostgreSQL is not installed, or does not start.
    pub async fn start() -> Result<Self> {
        let server = match env::var_os("EPOCHD_TEST_POSTGRES_TEMPLATE") {
            Some(template) => Daemon::postgres_like(Path::new(&template), "test", HOST).await,
            None => Daemon::postgres("test", Some(HOST)).await,
        };
        let server = server.context("PostgreSQL is needed: run this with scripts/test")?;
        Ok(Self { server })
    }

    /// Starts a standby of this server.
    ///
    /// # Errors
    /// The copy fails.
    pub async fn standby(&self) -> Result<Self> {
        let url = self.url("test", "postgres");
        let copy = ["-d", &url, "--checkpoint=fast", "--write-recovery-conf"];
        let server = Daemon::postgres_from("pg_basebackup", &copy, Some(HOST)).await?;
        Ok(Self { server })
    }

    /// The connection URL.
    #[must_use]
    pub fn url(&self, user: &str, database: &str) -> String {
        url(&self.server, user, database)
    }

    /// The server's log.
    #[must_use]
    pub fn log(&self) -> PathBuf {
        self.server.path().join("log")
    }

    /// Its port on 127.0.0.1.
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

    /// Creates a database with the guard, which trusts `chain`. It belongs to `guard_owner`, a role
    /// without login; `app` is a writer.
    ///
    /// # Errors
    /// A statement fails.
    pub async fn guarded_database(&self, name: &str, pin: &str, chain: &str) -> Result<()> {
        let steps: String = STEPS.iter().map(|s| s.sql(&Schema::default())).collect();
        let script = format!(
            "SELECT 'CREATE ROLE guard_owner', 'CREATE ROLE app LOGIN'
                WHERE to_regrole('app') IS NULL \\gexec
            CREATE DATABASE {name} OWNER guard_owner;
            \\connect {name}
            SET ROLE guard_owner;
            {steps}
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
        let mut server = Daemon::new()?;
        let settings = format!(
            "[databases]
* = host=127.0.0.1 port={}
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {}
unix_socket_dir =
auth_type = trust
auth_file = users
pool_mode = transaction
server_round_robin = 1
default_pool_size = 60
max_client_conn = 200
ignore_startup_parameters = extra_float_digits
",
            self.port(),
            server.port()
        );
        fs::write(server.path().join("pgbouncer.ini"), settings)?;
        fs::write(server.path().join("users"), "\"test\" \"\"\n\"app\" \"\"\n")?;
        let mut command = server.command(Path::new("pgbouncer"));
        command.arg("pgbouncer.ini");
        server.start(command, Signal::KILL, Some(HOST)).await?;
        Ok(PgBouncer { server })
    }
}

impl PgBouncer {
    /// The connection URL.
    #[must_use]
    pub fn url(&self, user: &str, database: &str) -> String {
        url(&self.server, user, database)
    }
}
