//! A throwaway PgBouncer.

use std::path::Path;
use std::{env, fs};

use anyhow::Result;
use rustix::process::Signal;

use super::daemon::{Daemon, LOOPBACK};
use super::data::Address;

/// PgBouncer on loopback, in transaction mode. It uses its server connections in turn, so a client
/// that relies on a session's state fails. Dropping this value stops PgBouncer.
#[derive(Debug)]
pub struct LocalPgBouncer {
    daemon: Daemon,
}

impl LocalPgBouncer {
    /// Starts PgBouncer in front of `server`, for these users, with further settings as
    /// `name=value`.
    pub async fn start(server: Address, users: &[&str], settings: &[&str]) -> Result<Self> {
        let mut daemon = Daemon::new(&env::temp_dir(), Signal::KILL)?;
        let Address { host, port } = server;
        let listen_port = daemon.port();
        let settings = settings.join("\n");
        let configuration = format!(
            "[databases]
* = host={host} port={port}
[pgbouncer]
listen_addr = {LOOPBACK}
listen_port = {listen_port}
unix_socket_dir =
auth_type = trust
auth_file = users
pool_mode = transaction
server_round_robin = 1
{settings}
"
        );
        fs::write(daemon.path().join("pgbouncer.ini"), configuration)?;
        let logins = users.iter().map(|user| format!("\"{user}\" \"\"\n"));
        fs::write(daemon.path().join("users"), logins.collect::<String>())?;
        let mut command = daemon.command(Path::new("pgbouncer"));
        command.arg("pgbouncer.ini");
        daemon.start(command, LOOPBACK).await?;
        Ok(Self { daemon })
    }

    /// The port on which PgBouncer listens.
    pub fn port(&self) -> u16 {
        self.daemon.port()
    }

    /// PgBouncer's folder, which contains the file `log`.
    pub fn path(&self) -> &Path {
        self.daemon.path()
    }
}
