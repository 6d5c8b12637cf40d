//! A real PostgreSQL server and PgBouncer, each on a free port with a temporary folder.

use std::env;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{self, Child};

use anyhow::{Context as _, Result, ensure};
use epoch_guard::postgres::{STEPS, Schema};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::{NamedTempFile, TempDir};
use tokio::process::Command;

use crate::command_line::{ProcessOutput, run};
use crate::ports::Ports;
use crate::wait;

/// The user `nobody`: PostgreSQL and PgBouncer refuse to run as root.
const NOBODY: u32 = 65_534;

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

/// A process that listens on a port. Dropping it stops it.
#[derive(Debug)]
struct Daemon {
    child: Child,
    stop: Signal,
    ports: Ports,
    folder: TempDir,
}

/// The path of one of PostgreSQL's programs: in `EPOCHD_POSTGRES_BIN`, in Debian's newest folder, or
/// on the `PATH`.
#[must_use]
pub fn program(name: &str) -> PathBuf {
    let debian = || {
        let versions = fs::read_dir("/usr/lib/postgresql").ok()?.flatten();
        let bins = versions.map(|version| version.path().join("bin"));
        bins.filter(|bin| bin.join("initdb").exists()).max()
    };
    let chosen = env::var_os("EPOCHD_POSTGRES_BIN").map(PathBuf::from);
    chosen.or_else(debian).unwrap_or_default().join(name)
}

/// A command that runs in a server's folder, as the server's user.
fn unprivileged(program: &Path, folder: &TempDir) -> process::Command {
    let mut command = process::Command::new(program);
    if rustix::process::geteuid().is_root() {
        command.uid(NOBODY).gid(NOBODY);
    }
    command.current_dir(folder).env("LC_ALL", "C");
    command
}

fn open_folder() -> Result<TempDir> {
    let folder = tempfile::tempdir()?;
    fs::set_permissions(&folder, Permissions::from_mode(0o777))?;
    Ok(folder)
}

impl Daemon {
    async fn start(
        mut command: process::Command,
        stop: Signal,
        ports: Ports,
        folder: TempDir,
    ) -> Result<Self> {
        let log = File::create(folder.path().join("log"))?;
        let child = command.stdout(log.try_clone()?).stderr(log).spawn();
        let child = child.with_context(|| format!("{command:?}: run scripts/prerequisites"))?;
        let server = Self {
            child,
            stop,
            ports,
            folder,
        };
        let ready = async || {
            let mut probe = Command::new(program("pg_isready"));
            let output = run(probe.args(["-d", &server.url("test", "postgres")])).await?;
            ensure!(output.code == Some(0), "{}", server.log()?);
            Ok(())
        };
        wait::until("the server is ready", ready).await?;
        Ok(server)
    }

    fn url(&self, user: &str, database: &str) -> String {
        let port = self.ports.client();
        format!("postgresql://{user}@127.0.0.1:{port}/{database}")
    }

    fn log(&self) -> Result<String> {
        Ok(fs::read_to_string(self.folder.path().join("log"))?)
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        if kill_process(Pid::from_child(&self.child), self.stop).is_ok() {
            drop(self.child.wait());
        }
    }
}

impl Postgres {
    /// Starts a new server.
    ///
    /// # Errors
    /// PostgreSQL is not installed, or does not start.
    pub async fn start() -> Result<Self> {
        let init = ["--username=test", "--auth=trust", "--encoding=UTF8"];
        Self::start_from("initdb", &init).await
    }

    /// Starts a standby of this server, and promotes it.
    ///
    /// # Errors
    /// The copy or the promotion fails.
    pub async fn promoted_copy(&self) -> Result<Self> {
        let url = self.url("test", "postgres");
        let copy = ["-d", &url, "--checkpoint=fast", "--write-recovery-conf"];
        let standby = Self::start_from("pg_basebackup", &copy).await?;
        standby.sql("postgres", "SELECT pg_promote()").await?;
        Ok(standby)
    }

    async fn start_from(maker: &str, args: &[&str]) -> Result<Self> {
        let (ports, folder) = (Ports::claim()?, open_folder()?);
        let mut make = Command::from(unprivileged(&program(maker), &folder));
        let made = run(make.args(["--pgdata=data", "--no-sync"]).args(args)).await;
        let made = made.context("PostgreSQL is needed: run scripts/prerequisites")?;
        made.exits(0, &[])?;
        let mut server = unprivileged(&program("postgres"), &folder);
        server.args(["-D", "data", "-F", "-h", "127.0.0.1", "-k", "", "-p"]);
        server.arg(ports.client().to_string());
        // Unlike SIGKILL, this lets PostgreSQL end its children and free its shared memory.
        let server = Daemon::start(server, Signal::QUIT, ports, folder).await?;
        Ok(Self { server })
    }

    /// The connection URL.
    #[must_use]
    pub fn url(&self, user: &str, database: &str) -> String {
        self.server.url(user, database)
    }

    /// Its port on 127.0.0.1.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.server.ports.client()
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
        let (ports, folder) = (Ports::claim()?, open_folder()?);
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
            ports.client()
        );
        fs::write(folder.path().join("pgbouncer.ini"), settings)?;
        fs::write(folder.path().join("users"), "\"test\" \"\"\n\"app\" \"\"\n")?;
        // Debian keeps it off an ordinary user's PATH.
        let debian = Path::new("/usr/sbin/pgbouncer");
        let program = Some(debian).filter(|path| path.exists());
        let mut server = unprivileged(program.unwrap_or(Path::new("pgbouncer")), &folder);
        server.arg("pgbouncer.ini");
        let server = Daemon::start(server, Signal::KILL, ports, folder).await?;
        Ok(PgBouncer { server })
    }
}

impl PgBouncer {
    /// The connection URL.
    #[must_use]
    pub fn url(&self, user: &str, database: &str) -> String {
        self.server.url(user, database)
    }
}
