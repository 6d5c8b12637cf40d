//! `epochd dev`: three real nodes in one process, on loopback.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::Args;
use tempfile::TempDir;

use crate::connections::FileBudget;
use crate::offline::init::{FirstPorts, InitOptions, on_one_host, write_seeds};
use crate::seed::Seed;
use crate::server::Server;
use crate::settings::{NodeArgs, TraceArgs, Tuning};

const NODES: u16 = 3;
const HOST: &str = "127.0.0.1";
const READY_POLL: Duration = Duration::from_millis(50);

/// The command line of `epochd dev`.
#[derive(Debug, Clone, Args)]
pub struct DevArgs {
    /// Keep the data in this folder, which is created at the first start.
    #[arg(
        long,
        env = "EPOCHD_DATA_DIR",
        value_name = "DIR",
        default_value = "epochd-data"
    )]
    data_dir: PathBuf,
    /// Keep the data in a temporary folder that is removed at the end.
    #[arg(long, conflicts_with = "data_dir")]
    ephemeral: bool,
    #[command(flatten)]
    ports: FirstPorts,
    #[command(flatten)]
    tuning: Tuning,
    #[command(flatten)]
    traces: TraceArgs,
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

/// Creates the nodes' folders if needed, and runs the nodes until `stop` resolves.
///
/// # Errors
/// A node does not start.
pub async fn run(args: &DevArgs, stop: impl Future<Output = ()>) -> anyhow::Result<()> {
    let mut servers = Vec::new();
    let result = tokio::select! {
        failed = serve(args, &mut servers) => failed,
        () = stop => Ok(()),
    };
    // Also after a failed or interrupted start: a node that still runs at exit reports a failure.
    for server in servers {
        server.stop().await;
    }
    result
}

/// Returns only if a node does not start.
async fn serve(args: &DevArgs, servers: &mut Vec<Server>) -> anyhow::Result<()> {
    let mut endpoints = Vec::new();
    let files = FileBudget::of_process(NODES.into());
    for data_dir in node_folders(&args.data_dir, args.ports)? {
        let settings =
            NodeArgs::new(data_dir, args.tuning.clone(), args.traces.clone()).settings()?;
        let server = Server::start_within(files, &settings, None).await?;
        endpoints.push(server.client_address().to_string());
        servers.push(server);
    }
    let endpoints = endpoints.join(",");
    tracing::info!(endpoints, "three nodes are up");
    while !servers.iter().all(Server::is_ready) {
        tokio::time::sleep(READY_POLL).await;
    }
    let page = servers.first().map(Server::page_url);
    tracing::info!(endpoints, page, "the cluster is ready");
    std::future::pending().await
}

fn check_free(address: &str, flag: &str) -> anyhow::Result<()> {
    TcpListener::bind(address).map(drop).with_context(|| {
        format!("cannot listen on {address}: stop what uses it (another epochd dev?), or give another {flag}")
    })
}

fn node_folders(folder: &Path, ports: FirstPorts) -> anyhow::Result<Vec<PathBuf>> {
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
        // If only some folders have a seed, this fails: new seeds would be of another cluster.
        return write_seeds(folder, &nodes, &InitOptions::default());
    }
    if let Some(first) = folders.first() {
        let made = Seed::read(first)?.addresses();
        ensure!(
            ports.match_node(&made),
            "{} was made for {}, {} and {}: omit the port flags, or choose another --data-dir",
            folder.display(),
            made.client,
            made.peer,
            made.admin
        );
    }
    Ok(folders)
}
