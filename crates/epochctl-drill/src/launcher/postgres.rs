//! A throwaway PostgreSQL server. Python, TypeScript and shell scripts get theirs from the program
//! `launch-postgres`.

mod daemon;
mod data;
mod pgbouncer;
mod programs;

use std::env;
use std::path::{Path, PathBuf};

use anyhow::Result;
use rustix::process::Signal;
use sqlx::postgres::{PgConnectOptions, PgSslMode};

use self::daemon::Daemon;
pub use self::daemon::LOOPBACK;
pub use self::data::{Address, Data};
pub use self::pgbouncer::LocalPgBouncer;
pub use self::programs::{is_installed, program};

const FAST_SHUTDOWN: Signal = Signal::INT;
/// The signal for PostgreSQL's immediate shutdown. Unlike SIGKILL, it lets PostgreSQL end its
/// children and free its shared memory.
const IMMEDIATE_SHUTDOWN: Signal = Signal::QUIT;

/// How to set a server up.
#[derive(Debug, Clone)]
pub struct PostgresOptions {
    /// The superuser's name.
    pub superuser: String,
    /// What the server starts with.
    pub data: Data,
    /// Whether the server listens on [`LOOPBACK`], where every user of the machine can log in.
    /// Otherwise it listens on a socket in its folder, which other users cannot reach.
    pub tcp: bool,
    /// Whether a commit waits for the disk.
    pub fsync: bool,
    /// The folder under which the server's own folder is created.
    pub parent: PathBuf,
    /// Further settings, as `name=value`.
    pub settings: Vec<String>,
}

impl PostgresOptions {
    /// Returns the options for an empty server in the temporary folder, without TCP or `fsync`.
    pub fn new(superuser: &str) -> Self {
        Self {
            superuser: superuser.to_owned(),
            data: Data::Empty,
            tcp: false,
            fsync: false,
            parent: env::temp_dir(),
            settings: Vec::new(),
        }
    }

    /// Options for measurements: `fsync` is on, and the data is on the disk of `parent`.
    pub fn durable(superuser: &str, parent: &Path) -> Self {
        Self {
            fsync: true,
            parent: parent.to_owned(),
            ..Self::new(superuser)
        }
    }
}

/// A PostgreSQL server without passwords. Dropping it stops it, and removes its data.
#[derive(Debug)]
pub struct LocalPostgres {
    daemon: Daemon,
    options: PostgresOptions,
}

impl LocalPostgres {
    /// Creates a server, and starts it.
    pub async fn launch(options: PostgresOptions) -> Result<Self> {
        let daemon = Daemon::new(&options.parent, IMMEDIATE_SHUTDOWN)?;
        options.data.create(&daemon, &options.superuser).await?;
        let mut server = Self { daemon, options };
        server.start().await?;
        Ok(server)
    }

    /// Launches a standby of this server, with the same options.
    pub async fn standby(&self) -> Result<Self> {
        let options = PostgresOptions {
            data: Data::StandbyOf(self.address()),
            ..self.options.clone()
        };
        Self::launch(options).await
    }

    /// Starts a stopped server, and waits until it accepts connections.
    pub async fn start(&mut self) -> Result<()> {
        let Address { host, port } = self.address();
        let mut postgres = self.daemon.command(&program("postgres"));
        postgres.args(["-D", "data", "-p", &port.to_string()]);
        match self.options.tcp {
            true => postgres.args(["-h", &host, "-k", ""]),
            false => postgres.args(["-h", "", "-k", &host]),
        };
        postgres.arg(format!("--fsync={}", self.options.fsync));
        for setting in &self.options.settings {
            postgres.args(["-c", setting]);
        }
        self.daemon.start(postgres, &host).await
    }

    /// Shuts the server down cleanly, if it runs.
    pub fn stop(&mut self) -> Result<()> {
        self.daemon.stop(FAST_SHUTDOWN)
    }

    /// Stops the server at once, if it runs. Its next start is a crash recovery.
    pub fn crash(&mut self) -> Result<()> {
        self.daemon.stop(IMMEDIATE_SHUTDOWN)
    }

    /// Where the server listens.
    pub fn address(&self) -> Address {
        let host = match self.options.tcp {
            true => LOOPBACK.to_owned(),
            false => self.path().display().to_string(),
        };
        Address {
            host,
            port: self.port(),
        }
    }

    /// The port, which also names the socket.
    pub fn port(&self) -> u16 {
        self.daemon.port()
    }

    /// Returns the server's folder, which contains `data` and the file `log`.
    pub fn path(&self) -> &Path {
        self.daemon.path()
    }

    /// The id of the server's first process.
    pub fn pid(&self) -> Result<u32> {
        self.daemon.pid()
    }

    /// How to connect to a server that does not listen on TCP.
    pub fn socket_options(&self, user: &str) -> PgConnectOptions {
        // Each of these options overrides a `PG*` environment variable, which may name the
        // operator's real database.
        PgConnectOptions::new_without_pgpass()
            .socket(self.path())
            .port(self.port())
            .ssl_mode(PgSslMode::Disable)
            .username(user)
            .database("postgres")
    }
}
