//! A real MySQL, MongoDB or Valkey server on loopback, with a temporary folder.

use std::fs::{self, File};
use std::process::Stdio;

use anyhow::{Context as _, Result};
use epoch_tests::binaries::installed;
use epoch_tests::command_line::{run, run_long};
use epoch_tests::ports::Ports;
use epoch_tests::wait;
use tempfile::TempDir;
use tokio::process::{Child, Command};

/// Makes the server a replica set of one member, and succeeds once that member is the primary.
const MONGODB_SETUP: &str = "
const client = await require('mongodb').MongoClient.connect(process.argv[1]);
const admin = client.db('admin');
await admin.command({ replSetInitiate: { _id: 'test', members: [{ _id: 0, host: process.argv[2] }] } })
  .catch((error) => console.error(error.message));
const hello = await admin.command({ hello: 1 });
process.exit(hello.isWritablePrimary ? 0 : 1);
";

#[derive(Debug, Clone, Copy)]
pub(super) enum Kind {
    Mysql,
    Mongodb,
    Valkey,
}

/// Dropping this kills the server.
#[derive(Debug)]
pub(super) struct Store {
    kind: Kind,
    server: Option<Child>,
    folder: TempDir,
    ports: Ports,
}

impl Store {
    /// Starts a new server with the settings that the page of recipes demands.
    pub(super) async fn start(kind: Kind) -> Result<Self> {
        let mut store = Self {
            kind,
            server: None,
            folder: tempfile::tempdir()?,
            ports: Ports::claim()?,
        };
        if let Kind::Mysql = kind {
            let port = store.ports.client();
            let options =
                format!("[client]\nhost=127.0.0.1\nport={port}\nuser=root\ndatabase=reports\n");
            fs::write(store.variable().1, options)?;
            let mut initialize = store.command(true)?;
            run_long(initialize.arg("--initialize-insecure"))
                .await?
                .exits(0, &[])?;
        }
        store.restart(true).await?;
        Ok(store)
    }

    /// The environment variable that leads a recipe to this server.
    pub(super) fn variable(&self) -> (&'static str, String) {
        let (folder, port) = (self.folder.path().display(), self.ports.client());
        match self.kind {
            Kind::Mysql => ("MYSQL_OPTION_FILE", format!("{folder}/client.cnf")),
            Kind::Mongodb => ("MONGODB_URL", format!("mongodb://127.0.0.1:{port}/reports")),
            Kind::Valkey => ("REDIS_URL", format!("redis://127.0.0.1:{port}")),
        }
    }

    /// Sends SIGKILL, and starts the server on the same data. Without `is_safe`, the server lacks a
    /// setting that its recipe needs.
    pub(super) async fn restart(&mut self, is_safe: bool) -> Result<()> {
        if let Some(server) = &mut self.server {
            server.kill().await?;
        }
        let path = self.folder.path().join("log");
        let log = File::create(&path)?;
        let mut command = self.command(is_safe)?;
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        self.server = Some(command.kill_on_drop(true).spawn()?);
        let is_ready = async || run(&mut self.setup()?).await?.exits(0, &[]);
        let ready = wait::until("the store is ready", is_ready).await;
        ready.with_context(|| fs::read_to_string(path).unwrap_or_default())
    }

    fn command(&self, is_safe: bool) -> Result<Command> {
        let (program, always, safe, not_safe) = match self.kind {
            Kind::Mysql => (
                "mysql/bin/mysqld",
                // `--user` counts only if root runs the tests.
                "--no-defaults --user=root --bind-address=127.0.0.1 --mysqlx=OFF --socket=",
                "",
                "--innodb-flush-log-at-trx-commit=2",
            ),
            Kind::Mongodb => (
                "mongodb/bin/mongod",
                "--bind_ip 127.0.0.1 --nounixsocket --dbpath .",
                "--replSet test",
                "",
            ),
            Kind::Valkey => (
                "valkey/bin/valkey-server",
                "--bind 127.0.0.1 --appendonly yes",
                "--appendfsync always",
                "",
            ),
        };
        let mut command = Command::new(installed(program)?);
        command.current_dir(&self.folder);
        command.args(always.split_whitespace());
        command.args(if is_safe { safe } else { not_safe }.split_whitespace());
        command.args(["--port", &self.ports.client().to_string()]);
        if let Kind::Mysql = self.kind {
            command
                .arg("--datadir")
                .arg(self.folder.path().join("data"));
        }
        Ok(command)
    }

    /// A command that succeeds once the server is set up and accepts writes.
    fn setup(&self) -> Result<Command> {
        let port = self.ports.client().to_string();
        let mut command;
        match self.kind {
            Kind::Mysql => {
                command = Command::new(installed("mysql/bin/mysql")?);
                command.args(["--no-defaults", "-h127.0.0.1", "-uroot", "-P", &port]);
                command.args(["-e", "CREATE DATABASE IF NOT EXISTS reports"]);
            }
            Kind::Mongodb => {
                let host = format!("127.0.0.1:{port}");
                let url = format!("mongodb://{host}/?directConnection=true");
                command = Command::new(installed("nodejs/bin/node")?);
                command.current_dir(installed("node")?);
                command.args([
                    "-e",
                    &format!("(async () => {{{MONGODB_SETUP}}})()"),
                    &url,
                    &host,
                ]);
            }
            Kind::Valkey => {
                command = Command::new(installed("valkey/env/bin/valkey-cli")?);
                command.args(["-e", "-h", "127.0.0.1", "-p", &port, "dbsize"]);
            }
        }
        Ok(command)
    }
}
