//! `backup save` and `backup status`.

mod target;

use std::io::Cursor;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use epoch_client::Client;
use epoch_core::error_chain;
use epoch_proto::v1;
use epoch_store::snapshot::Backup;
use serde::Serialize;

use self::target::BackupTarget;
use crate::args::Globals;
use crate::exit::{CliError, CliResult};
use crate::output::{note, pairs, progress_bar};
use crate::times;

/// How often `save` checks whether a node has caught up.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, clap::Subcommand)]
pub(crate) enum BackupCommand {
    /// Write a backup with everything that the cluster has acknowledged. `epochd restore` starts a
    /// new incarnation from it.
    Save {
        /// A new file, or `-` for stdout. An existing file is never overwritten. Keep the backup
        /// secret: it holds session ids.
        file: PathBuf,
    },
    /// Check every byte of a backup and show what it holds, offline. Fails if it is damaged.
    Status {
        /// The backup. `-` reads it from stdin.
        file: PathBuf,
    },
}

impl BackupCommand {
    pub(crate) async fn run(self, cli: &Globals) -> CliResult {
        match self {
            Self::Save { file } => save(cli, &file).await,
            Self::Status { file } => {
                let backup = Backup::named(&file).map_err(|damage| {
                    let why = error_chain(&damage);
                    let message = format!("{} is not an intact backup: {why}", file.display());
                    CliError::local(message, "use another one")
                })?;
                BackupStatus::of(&backup).show(cli, &file)
            }
        }
    }
}

/// Nothing is written until the whole backup is checked. Meanwhile it is in memory, where its state
/// takes several times as much.
async fn save(cli: &Globals, path: &Path) -> CliResult {
    let client = cli.client()?;
    let target = BackupTarget::open(path)?;
    let acknowledged = reach_current_node(&client, cli.deadline).await?;
    let bytes = download(&client).await?;
    let backup = Backup::read(Cursor::new(Arc::clone(&bytes))).map_err(|damage| {
        let message = format!("the node's backup is not intact: {}", error_chain(&damage));
        CliError::local(message, "nothing was saved: try again")
    })?;
    let status = BackupStatus::of(&backup);
    if status.index < acknowledged {
        return Err(behind(status.index, acknowledged));
    }
    let is_stdout = target.is_stdout();
    target.write(&bytes)?;
    if !is_stdout {
        return status.show(cli, path);
    }
    let (bytes, index) = (status.bytes, status.index);
    note(format!("saved {bytes} bytes, up to log index {index}"));
    Ok(())
}

/// Returns a log index that covers everything acknowledged so far, once the client is at a node
/// that has applied it.
///
/// Older nodes send a backup of whatever they have. And the backup call would wait ten minutes for
/// a quorum, while these calls end at the deadline.
async fn reach_current_node(client: &Client, deadline: Duration) -> CliResult<u64> {
    // Every version answers this only after a quorum has confirmed the leader.
    let confirmed = v1::ListPermissionsRequest {
        limit: 1,
        page: None,
    };
    client.list_permissions(confirmed).await.map_err(|error| {
        let has_answered = error.reason().is_some();
        match CliError::from(error) {
            error if has_answered && error.code == crate::exit::UNAVAILABLE => {
                error.with_next_step("if the quorum is lost, stop a node and run `epochd backup`")
            }
            error => error,
        }
    })?;
    let last = client.members().await?.last;
    let ends = tokio::time::Instant::now().checked_add(deadline);
    loop {
        let applied = client.status().await?.applied;
        if applied >= last {
            return Ok(last);
        }
        if ends.is_some_and(|ends| tokio::time::Instant::now() >= ends) {
            return Err(behind(applied, last));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn behind(index: u64, acknowledged: u64) -> CliError {
    let message = format!("the node is at log index {index}, and the leader at {acknowledged}");
    CliError::unavailable(message, "nothing was saved: try again, or another node")
}

async fn download(client: &Client) -> CliResult<Arc<[u8]>> {
    let (mut parts, mut bytes) = (client.backup().await?, Vec::new());
    let bar = progress_bar("{wide_bar} {bytes}/{total_bytes} {eta}");
    while let Some(part) = parts.next().await? {
        bar.set_length(part.total_bytes);
        bar.inc(part.data.len() as u64);
        bytes.extend(part.data);
    }
    bar.finish_and_clear();
    Ok(bytes.into())
}

/// What an intact backup holds. The names are stable.
#[derive(Debug, Serialize)]
struct BackupStatus {
    cluster_id: String,
    incarnation: String,
    index: u64,
    /// The cluster's time, in milliseconds since 1970.
    time_ms: u64,
    hash: String,
    bytes: u64,
    sessions: usize,
    grants: usize,
    records: usize,
}

impl BackupStatus {
    fn of(Backup { state, meta, bytes }: &Backup) -> Self {
        let counts = state.counts();
        Self {
            cluster_id: state.cluster_id().to_string(),
            incarnation: state.incarnation().to_string(),
            index: meta.index,
            time_ms: state.now_ms(),
            hash: state.hash().to_string(),
            bytes: *bytes,
            sessions: counts.sessions,
            grants: counts.grants,
            records: counts.records,
        }
    }

    fn show(&self, cli: &Globals, path: &Path) -> CliResult {
        let text = pairs(&[
            ("backup", &path.display()),
            ("cluster", &self.cluster_id),
            ("incarnation", &self.incarnation),
            ("time", &times::moment(self.time_ms, times::now_ms())),
            ("log index", &self.index),
            ("state hash", &self.hash),
            ("bytes", &self.bytes),
            ("sessions", &self.sessions),
            ("grants", &self.grants),
            ("records", &self.records),
        ]);
        cli.printer.result(self, || text)
    }
}
