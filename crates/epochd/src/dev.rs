//! `epochd dev`: three real nodes in one process, on loopback.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::Args;
use tempfile::TempDir;

use crate::init::{InitOptions, Ports, on_one_host, write_seeds};
use crate::seed::Seed;
use crate::server::Server;
use crate::settings::{Settings, Tuning};

const NODES: u16 = 3;
const HOST: &str = "127.0.0.1";
const READY_POLL: Duration = Duration::from_millis(50);

/// The command line of `epochd dev`.
#[derive(Debug, Clone, Args)]
pub struct DevArgs {
    /// Keep the data here; made at the first start.
    #[arg(
        long,
        env = "EPOCHD_DATA_DIR",
        value_name = "DIR",
        default_value = "epochd-data"
    )]
    pub data_dir: PathBuf,
    /// Keep the data in a temporary folder that is removed at the end.
    #[arg(long, conflicts_with = "data_dir")]
    pub ephemeral: bool,
    #[command(flatten)]
    #[expect(
        missing_docs,
        reason = "a doc comment here would become the command's help"
    )]
    pub ports: Ports,
    #[command(flatten)]
    #[expect(
        missing_docs,
        reason = "a doc comment here would become the command's help"
    )]
    pub tuning: Tuning,
}

impl DevArgs {
    /// With `--ephemeral`, makes a temporary folder and points `data_dir` at it.
    ///
    /// # Errors
    /// The folder cannot be made.
    pub fn use_temporary_folder(&mut self) -> std::io::Result<Option<TempDir>> {
        let temporary = self.ephemeral.then(tempfile::tempdir).transpose()?;
        if let Some(folder) = &temporary {
            self.data_dir = folder.path().to_owned();
        }
        Ok(temporary)
    }
}

/// Three nodes.
#[derive(Debug, Default)]
pub struct Dev {
    servers: Vec<Server>,
}

impl Dev {
    /// Makes the data folder if need be, and starts its nodes. Call [`Dev::stop`] also if this
    /// fails or is cancelled: a node that still runs when the process ends reports a failure.
    ///
    /// # Errors
    /// A node does not start.
    pub async fn start(&mut self, args: &DevArgs) -> anyhow::Result<()> {
        for data_dir in node_folders(&args.data_dir, args.ports)? {
            let settings = Settings {
                data_dir,
                client_listen: None,
                peer_listen: None,
                admin_listen: None,
                timing: args.tuning.timing()?,
                storage: args.tuning.storage()?,
                tls: None,
                allow_plaintext: false,
            };
            self.servers.push(Server::start(&settings, None).await?);
        }
        Ok(())
    }

    /// Where clients are served.
    #[must_use]
    pub fn endpoints(&self) -> String {
        let addresses = self
            .servers
            .iter()
            .map(|server| server.client_address().to_string());
        addresses.collect::<Vec<_>>().join(",")
    }

    /// Resolves once every node would grant.
    pub async fn ready(&self) {
        while !self.servers.iter().all(Server::is_ready) {
            tokio::time::sleep(READY_POLL).await;
        }
    }

    /// Ends all nodes.
    pub async fn stop(self) {
        for server in self.servers {
            server.stop().await;
        }
    }
}

fn check_free(address: &str, flag: &str) -> anyhow::Result<()> {
    TcpListener::bind(address).map(drop).with_context(|| {
        format!("cannot listen on {address}: stop what uses it (another epochd dev?), or give another {flag}")
    })
}

fn node_folders(folder: &Path, ports: Ports) -> anyhow::Result<Vec<PathBuf>> {
    let folders: Vec<_> = (1..=NODES)
        .map(|id| folder.join(format!("node{id}")))
        .collect();
    if !folders.iter().all(|folder| Seed::exists(folder)) {
        let nodes = on_one_host(HOST, NODES, ports)?;
        // The seeds fix the ports for good, so a taken one must be found first.
        for node in nodes.values() {
            check_free(&node.client, "--client-port")?;
            check_free(&node.peer, "--peer-port")?;
            check_free(&node.admin, "--admin-port")?;
        }
        // Some but not all: refused by name, since a new seed would be another cluster's.
        return write_seeds(folder, &nodes, &InitOptions::default());
    }
    if let Some(first) = folders.first() {
        let made = Seed::read(first)?.addresses();
        ensure!(
            ports.fit(&made),
            "{} was made for {}, {} and {}: leave the port flags away, or choose another --data-dir",
            folder.display(),
            made.client,
            made.peer,
            made.admin
        );
    }
    Ok(folders)
}
