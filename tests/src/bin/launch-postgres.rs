//! The PostgreSQL launcher as a program, for Python, TypeScript and shell scripts.

use std::io::{self, Write as _};
use std::path::Path;
use std::thread;

use anyhow::{Result, bail};
use clap::Parser;
use epochctl_drill::launcher::postgres::{
    Address, Data, LocalPgBouncer, LocalPostgres, PostgresOptions, program,
};
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

/// Runs a throwaway PostgreSQL until stdin ends, or until SIGINT or SIGTERM. Then removes its data.
///
/// When the server is ready, and after each command, prints a line of JSON: the server's `folder`
/// and `port`, and the folder of PostgreSQL's `programs`, which is empty if they are on the PATH.
///
/// Each line of stdin is a command:
///   stop                          shuts the server down cleanly
///   crash                         stops it at once
///   start                         starts it again
///   pgbouncer USER NAME=VALUE...  starts a pooler, and prints the pooler's folder and port
#[derive(Parser)]
#[command(verbatim_doc_comment)]
struct Arguments {
    /// The superuser's name
    #[arg(long)]
    superuser: String,
    /// Listen on 127.0.0.1, instead of a socket in the folder
    #[arg(long)]
    tcp: bool,
    /// Make commits wait for the disk
    #[arg(long)]
    fsync: bool,
    /// Start from a base backup of this server
    #[arg(long, value_name = "HOST:PORT", value_parser = address)]
    backup_of: Option<Address>,
    /// Start as a standby of this server
    #[arg(long, value_name = "HOST:PORT", value_parser = address, conflicts_with = "backup_of")]
    standby_of: Option<Address>,
    /// A setting of PostgreSQL
    #[arg(long, value_name = "NAME=VALUE")]
    set: Vec<String>,
}

impl Arguments {
    fn options(self) -> PostgresOptions {
        let backup = self.backup_of.map(Data::BackupOf);
        let standby = self.standby_of.map(Data::StandbyOf);
        PostgresOptions {
            data: backup.or(standby).unwrap_or(Data::Empty),
            tcp: self.tcp,
            fsync: self.fsync,
            settings: self.set,
            ..PostgresOptions::new(&self.superuser)
        }
    }
}

fn address(text: &str) -> Result<Address> {
    let Some((host, port)) = text.rsplit_once(':') else {
        bail!("it has no port");
    };
    Ok(Address {
        host: host.to_owned(),
        port: port.parse()?,
    })
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let options = Arguments::parse().options();
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    // A signal drops the future of `serve`, and with it the servers.
    tokio::select! {
        result = serve(options) => result,
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
    }
}

async fn serve(options: PostgresOptions) -> Result<()> {
    let mut server = LocalPostgres::launch(options).await?;
    report(server.path(), server.port())?;
    let mut poolers = Vec::new();
    let mut commands = stdin_lines();
    while let Some(command) = commands.recv().await {
        let words: Vec<_> = command.split_whitespace().collect();
        match words.as_slice() {
            ["stop"] => server.stop()?,
            ["crash"] => server.crash()?,
            ["start"] => server.start().await?,
            ["pgbouncer", user, settings @ ..] => {
                let pooler = LocalPgBouncer::start(server.address(), &[user], settings).await?;
                report(pooler.path(), pooler.port())?;
                poolers.push(pooler);
                continue;
            }
            _ => bail!("there is no command {command:?}: see --help"),
        }
        report(server.path(), server.port())?;
    }
    Ok(())
}

fn report(folder: &Path, port: u16) -> io::Result<()> {
    let line = json!({ "folder": folder, "port": port, "programs": program("") });
    writeln!(io::stdout(), "{line}")
}

/// Reads stdin in a separate thread. With tokio's stdin, an exit would wait for the next line.
fn stdin_lines() -> mpsc::Receiver<String> {
    let (sender, receiver) = mpsc::channel(1);
    thread::spawn(move || {
        let mut lines = io::stdin().lines().map_while(Result::ok);
        lines.try_for_each(|line| sender.blocking_send(line))
    });
    receiver
}
