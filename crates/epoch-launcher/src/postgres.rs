//! A throwaway PostgreSQL server.

use std::env;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use rustix::process::{Pid, Signal, geteuid, kill_process};
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use tempfile::TempDir;
use tokio::task::spawn_blocking;

use crate::ports::Ports;
use crate::stdout_of;
use crate::wait;

/// The user `nobody`: PostgreSQL and PgBouncer refuse to run as root.
const NOBODY: u32 = 65_534;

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

/// Whether PostgreSQL's server programs can be run.
pub fn is_installed() -> bool {
    stdout_of(Command::new(program("initdb")).arg("--version")).is_ok()
}

fn initdb_arguments(superuser: &str) -> [&str; 4] {
    ["--username", superuser, "--auth=trust", "--encoding=UTF8"]
}

/// A server that speaks PostgreSQL's protocol, with a port and a private folder. Dropping it stops
/// it.
#[derive(Debug)]
pub struct Daemon {
    /// The process, and the signal that stops it.
    process: Option<(Child, Signal)>,
    ports: Ports,
    folder: TempDir,
}

impl Daemon {
    /// A port and a folder, without a process yet.
    pub fn new() -> Result<Self> {
        Self::new_in(&env::temp_dir())
    }

    fn new_in(parent: &Path) -> Result<Self> {
        let folder = TempDir::with_prefix_in("epochd-pg-", parent)?;
        fs::set_permissions(&folder, Permissions::from_mode(0o700))?;
        if geteuid().is_root() {
            chown(&folder, Some(NOBODY), Some(NOBODY))?;
        }
        Ok(Self {
            process: None,
            ports: Ports::claim()?,
            folder,
        })
    }

    /// Starts a new PostgreSQL without passwords or `fsync`. Without a `host`, it listens only on a
    /// socket in its folder, which other users cannot reach.
    pub async fn postgres(superuser: &str, host: Option<&str>) -> Result<Self> {
        Self::postgres_from("initdb", &initdb_arguments(superuser), host).await
    }

    /// As [`postgres`](Self::postgres), on a copy of the data in `template`, which is much quicker than
    /// `initdb`. The first caller creates that folder, in the temporary folder's file system.
    pub async fn postgres_like(template: &Path, superuser: &str, host: &str) -> Result<Self> {
        let server = Self::new()?;
        if !template.exists() {
            let first = Self::new()?;
            first
                .make_data("initdb", &initdb_arguments(superuser))
                .await?;
            // Of callers that race, one wins: a rename replaces no folder that has files.
            let renamed = fs::rename(first.path().join("data"), template);
            ensure!(template.exists(), "cannot create {template:?}: {renamed:?}");
        }
        let mut copy = server.command(Path::new("cp"));
        copy.arg("-a").arg(template).arg("data");
        spawn_blocking(move || stdout_of(&mut copy)).await??;
        server.serve_data(Some(host), "--fsync=off").await
    }

    /// As [`postgres`](Self::postgres) without a host, but with `fsync`, and under `parent`.
    pub async fn durable_postgres(parent: &Path, superuser: &str) -> Result<Self> {
        let (server, init) = (Self::new_in(parent)?, initdb_arguments(superuser));
        server.serve("initdb", &init, None, "--fsync=on").await
    }

    /// Starts a standby of a [durable](Self::durable_postgres) server, with `fsync` too.
    pub async fn durable_standby(&self, parent: &Path, superuser: &str) -> Result<Self> {
        let (host, port) = (self.path().to_string_lossy(), self.port().to_string());
        let copy = ["-h", &host, "-p", &port, "-U", superuser, "-Rcfast"];
        let standby = Self::new_in(parent)?;
        standby
            .serve("pg_basebackup", &copy, None, "--fsync=on")
            .await
    }

    /// As [`postgres`](Self::postgres), on the data that PostgreSQL's program `maker` creates.
    pub async fn postgres_from(
        maker: &str,
        arguments: &[&str],
        host: Option<&str>,
    ) -> Result<Self> {
        let server = Self::new()?;
        server.serve(maker, arguments, host, "--fsync=off").await
    }

    async fn serve(
        self,
        maker: &str,
        arguments: &[&str],
        host: Option<&str>,
        fsync: &str,
    ) -> Result<Self> {
        self.make_data(maker, arguments).await?;
        self.serve_data(host, fsync).await
    }

    async fn make_data(&self, maker: &str, arguments: &[&str]) -> Result<()> {
        let mut make = self.command(&program(maker));
        make.args(["--pgdata=data", "--no-sync"]).args(arguments);
        spawn_blocking(move || stdout_of(&mut make)).await??;
        Ok(())
    }

    async fn serve_data(mut self, host: Option<&str>, fsync: &str) -> Result<Self> {
        let mut postgres = self.command(&program("postgres"));
        postgres.args(["-D", "data", fsync, "-h", host.unwrap_or(""), "-k"]);
        postgres.arg(host.map_or(self.path(), |_| Path::new("")));
        postgres.arg("-p").arg(self.port().to_string());
        // Unlike SIGKILL, this lets PostgreSQL end its children and free its shared memory.
        self.start(postgres, Signal::QUIT, host).await?;
        Ok(self)
    }

    /// The port, which also names the socket.
    pub fn port(&self) -> u16 {
        self.ports.client()
    }

    /// The id of the server's first process.
    pub fn pid(&self) -> Result<u32> {
        let (child, _) = self.process.as_ref().context("no server was started")?;
        Ok(child.id())
    }

    /// The folder.
    pub fn path(&self) -> &Path {
        self.folder.path()
    }

    /// How to connect to a server that has no host.
    pub fn socket_options(&self, user: &str) -> PgConnectOptions {
        // Each of these overrides a PG variable, which may name the operator's real database.
        PgConnectOptions::new_without_pgpass()
            .socket(self.path())
            .port(self.port())
            .ssl_mode(PgSslMode::Disable)
            .username(user)
            .database("postgres")
    }

    /// A command that runs in the folder, as the server's user.
    pub fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        if geteuid().is_root() {
            command.uid(NOBODY).gid(NOBODY);
        }
        command.current_dir(self.path()).env("LC_ALL", "C");
        // Either could send a standby to the operator's real database, whatever host it is given.
        command.env_remove("PGHOSTADDR").env_remove("PGSERVICE");
        command
    }

    /// Starts the process, and waits until it accepts connections.
    pub async fn start(
        &mut self,
        mut command: Command,
        stop: Signal,
        host: Option<&str>,
    ) -> Result<()> {
        let log_path = self.path().join("log");
        let log = File::create(&log_path)?;
        let child = command.stdout(log.try_clone()?).stderr(log).spawn();
        self.process = Some((
            child.with_context(|| format!("cannot run {command:?}"))?,
            stop,
        ));
        let mut probe = tokio::process::Command::new(program("pg_isready"));
        probe.args([
            "-U",
            "test",
            "-d",
            "postgres",
            "-p",
            &self.port().to_string(),
            "-h",
        ]);
        probe
            .arg(host.map_or(self.path(), Path::new))
            .stdout(Stdio::null());
        let ready = async || {
            ensure!(
                probe.status().await?.success(),
                fs::read_to_string(&log_path)?
            );
            Ok(())
        };
        wait::until("the database is ready", ready).await
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        if let Some((child, stop)) = &mut self.process
            && kill_process(Pid::from_child(child), *stop).is_ok()
        {
            drop(child.wait());
        }
    }
}
