//! `epochd dev`: real nodes in one process, on loopback.

mod folders;
mod test_control;

use std::future::pending;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::offline::ROOT_KEY_FILE;
use crate::offline::init::FirstPorts;
use anyhow::Context as _;
use clap::{Args, ValueEnum};
use epoch_core::RootKey;
use epochd_net::connections::FileBudget;
use serde_json::json;
use tempfile::TempDir;

use crate::listeners::BoundSockets;
use crate::server::Server;
use crate::settings::{HistoryArgs, NodeArgs, TaskArgs, TraceArgs, Tuning};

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
    /// How many nodes, chosen when the folders are made [default: 3].
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: Option<u16>,
    /// When the cluster is ready, print its endpoints and pin as one line on standard output.
    #[arg(long, short)]
    output: Option<Output>,
    /// Short for --output json.
    #[arg(long)]
    json: bool,
    /// Stop when standard input closes. With a pipe, the cluster cannot outlive its parent process.
    #[arg(long)]
    stop_with_stdin: bool,
    /// For the packages' test fixtures: answer requests on standard input, and stop when it closes.
    #[arg(
        long,
        hide = true,
        requires = "ephemeral",
        conflicts_with = "stop_with_stdin"
    )]
    test_control: bool,
    #[command(flatten)]
    ports: FirstPorts,
    #[command(flatten)]
    tuning: Tuning,
    #[command(flatten)]
    traces: TraceArgs,
    #[command(flatten)]
    history: HistoryArgs,
    #[command(flatten)]
    tasks: TaskArgs,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Output {
    Json,
}

impl DevArgs {
    /// With `--ephemeral`, makes a temporary folder and points `data_dir` at it.
    ///
    /// # Errors
    /// Fails if the folder cannot be made.
    pub fn use_temporary_folder(&mut self) -> io::Result<Option<TempDir>> {
        let make = || crate::offline::private_folder_in(&std::env::temp_dir());
        let temporary = self.ephemeral.then(make).transpose()?;
        if let Some(folder) = &temporary {
            self.data_dir = folder.path().to_owned();
        }
        Ok(temporary)
    }
}

/// Creates the nodes' folders if needed, and runs the nodes until `stop` resolves.
///
/// # Errors
/// Fails if a node does not start.
pub async fn run(args: &DevArgs, stop: impl Future<Output = ()>) -> anyhow::Result<()> {
    let mut servers = Vec::new();
    let result = tokio::select! {
        failed = serve(args, &mut servers) => failed,
        () = stop => Ok(()),
        () = stdin_closed(), if args.stop_with_stdin => Ok(()),
    };
    // Stop the nodes even after a failed or interrupted start: a node that is still running at exit
    // reports a failure.
    for server in servers {
        server.stop().await;
    }
    result
}

async fn stdin_closed() {
    let (open, closed) = tokio::sync::oneshot::channel::<()>();
    // Use a plain thread, because the runtime would wait for a blocking task at exit.
    std::thread::spawn(move || {
        drop(io::copy(&mut io::stdin(), &mut io::sink()));
        drop(open);
    });
    closed.await.unwrap_or_default();
    tracing::info!("stopping, because standard input has closed");
}

/// Starts and runs the nodes. Returns only if a node does not start, or if a test fixture has
/// closed standard input.
async fn serve(args: &DevArgs, servers: &mut Vec<Server>) -> anyhow::Result<()> {
    let mut bound = BoundSockets::new();
    let folders = folders::open(&args.data_dir, args.nodes, args.ports, &mut bound).await?;
    let files = FileBudget::of_process(folders.len());
    let mut endpoints = Vec::new();
    for data_dir in folders {
        let mut settings =
            NodeArgs::new(data_dir, args.tuning.clone(), args.traces.clone()).settings()?;
        settings.history = args.history.settings()?;
        settings.task_retention = args.tasks.retention()?;
        let server = Server::start_within(files, &mut bound, &settings, None).await?;
        endpoints.push(server.client_address().to_string());
        servers.push(server);
    }
    let endpoints = endpoints.join(",");
    tracing::info!(endpoints, "the nodes are up");
    while !servers.iter().all(Server::is_ready) {
        tokio::time::sleep(READY_POLL).await;
    }
    let page = servers.first().map(Server::page_url);
    tracing::info!(endpoints, page, "the cluster is ready");
    if args.json || matches!(args.output, Some(Output::Json)) {
        print_json(&args.data_dir, servers).context("the endpoints cannot be printed")?;
    }
    if args.test_control {
        return test_control::serve(servers).await;
    }
    pending().await
}

fn print_json(data_dir: &Path, servers: &[Server]) -> io::Result<()> {
    let data_dir = std::path::absolute(data_dir)?;
    let key_file = data_dir.join(ROOT_KEY_FILE);
    // Tolerate a missing key file: no node needs the root key, so its owner may have moved it away.
    let key = std::fs::read(&key_file).ok();
    let key = key.and_then(|key| RootKey::from_json(&key).ok());
    let line = json!({
        "endpoints": servers.iter().map(Server::client_address).collect::<Vec<_>>(),
        "admin_endpoints": servers.iter().map(Server::admin_address).collect::<Vec<_>>(),
        "pin": key.as_ref().map(|key| key.pin().to_string()),
        "root_key": key.map(|_| key_file.to_string_lossy()),
        "data_dir": data_dir.to_string_lossy(),
    });
    writeln!(io::stdout(), "{line}")
}
