//! Creating the folder `data` of a new server.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use anyhow::{Result, ensure};
use rustix::process::Signal;
use tokio::task::spawn_blocking;

use super::daemon::Daemon;
use super::programs::program;
use crate::launcher::command::stdout_of;

/// Where a server listens.
#[derive(Debug, Clone)]
pub struct Address {
    /// An IP address, or the folder of a socket.
    pub host: String,
    /// The port, which also names the socket.
    pub port: u16,
}

/// What a new server starts with.
#[derive(Debug, Clone)]
pub enum Data {
    /// The result of `initdb`.
    Empty,
    /// Copies this template folder, which is much quicker than running `initdb`. The first server
    /// creates the template with `initdb`. The template must be on the same file system as the
    /// temporary folder.
    Template(PathBuf),
    /// A base backup of a server that has the same superuser.
    BackupOf(Address),
    /// A base backup of this server. The new server then follows it as a standby.
    StandbyOf(Address),
}

impl Data {
    pub(super) async fn create(&self, server: &Daemon, superuser: &str) -> Result<()> {
        match self {
            Self::Empty => run(initdb(server, superuser)).await,
            Self::Template(template) => {
                if !template.exists() {
                    create_template(template, superuser).await?;
                }
                let mut copy = server.command(Path::new("cp"));
                copy.arg("-a").arg(template).arg("data");
                run(copy).await
            }
            Self::BackupOf(source) => run(base_backup(server, source, superuser)).await,
            Self::StandbyOf(source) => {
                let mut backup = base_backup(server, source, superuser);
                backup.arg("--write-recovery-conf");
                run(backup).await
            }
        }
    }
}

async fn create_template(template: &Path, superuser: &str) -> Result<()> {
    let never_started = Daemon::new(&env::temp_dir(), Signal::KILL)?;
    run(initdb(&never_started, superuser)).await?;
    // If several callers race, exactly one wins, because a rename never replaces a folder that has
    // files.
    let renamed = fs::rename(never_started.path().join("data"), template);
    ensure!(template.exists(), "cannot create {template:?}: {renamed:?}");
    Ok(())
}

fn initdb(server: &Daemon, superuser: &str) -> Command {
    let mut initdb = server.command(&program("initdb"));
    initdb.args(["--pgdata=data", "--no-sync", "--username", superuser]);
    initdb.args(["--auth=trust", "--encoding=UTF8"]);
    initdb
}

fn base_backup(server: &Daemon, source: &Address, superuser: &str) -> Command {
    let mut backup = server.command(&program("pg_basebackup"));
    backup.args(["--pgdata=data", "--no-sync", "--username", superuser]);
    backup.args(["-h", &source.host, "-p", &source.port.to_string()]);
    backup.arg("--checkpoint=fast");
    backup
}

async fn run(mut command: Command) -> Result<()> {
    spawn_blocking(move || stdout_of(&mut command)).await??;
    Ok(())
}
