//! `backup save` and `backup status`.

mod source;
mod target;

use std::io::Cursor;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use epoch_core::error_chain;
use epochd_store::snapshot::Backup;
use serde::Serialize;

use self::source::{check_source, most_advanced_node};
use self::target::BackupTarget;
use crate::args::Globals;
use crate::exit::{CliError, CliResult};
use crate::output::{pairs, progress_bar, remark};
use crate::times;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum BackupCommand {
    /// Write a backup with everything that the cluster has acknowledged. `epochd restore` starts a
    /// new incarnation from it.
    Save {
        /// A new file, or `-` for stdout. An existing file is never overwritten. Keep the backup
        /// secret: it holds session ids.
        file: PathBuf,
        /// Without a quorum, save the state of the most advanced endpoint, and say how old it is. Such
        /// a backup may lack acknowledged writes.
        #[arg(long)]
        stale: bool,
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
            Self::Save { file, stale } => save(cli, &file, stale).await,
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

/// Downloads and checks the whole backup before it writes anything. Meanwhile the backup is in memory,
/// together with its decoded state, which is several times as large.
async fn save(cli: &Globals, path: &Path, stale: bool) -> CliResult {
    let target = BackupTarget::open(path)?;
    let parts = if stale {
        most_advanced_node(cli).await?.stale_backup().await?
    } else {
        let client = cli.client()?;
        check_source(&client).await?;
        client.backup().await?
    };
    let bytes = download(parts).await?;
    let backup = Backup::read(Cursor::new(Arc::clone(&bytes))).map_err(|damage| {
        let message = format!("the node's backup is not intact: {}", error_chain(&damage));
        CliError::local(message, "nothing was saved: try again")
    })?;
    let status = BackupStatus::of(&backup);
    let is_stdout = target.is_stdout();
    target.write(&bytes)?;
    if stale {
        let time = times::moment(status.time_ms, epoch_os::clock::unix_ms());
        remark(format!(
            "this backup may be stale: it has no write after {time}"
        ));
    }
    if !is_stdout {
        return status.show(cli, path);
    }
    let bytes = status.bytes;
    let index = status.index;
    remark(format!("saved {bytes} bytes, up to log index {index}"));
    Ok(())
}

async fn download(mut parts: epoch_client::Backup) -> CliResult<Arc<[u8]>> {
    let mut bytes = Vec::new();
    let bar = progress_bar("{wide_bar} {bytes}/{total_bytes} {eta}");
    while let Some(part) = parts.next().await? {
        bar.set_length(part.total_bytes);
        bar.inc(part.data.len() as u64);
        bytes.extend(part.data);
    }
    bar.finish_and_clear();
    Ok(bytes.into())
}

/// What an intact backup holds. The field names are a stable interface.
#[derive(Debug, Serialize)]
struct BackupStatus {
    cluster_id: String,
    incarnation: String,
    index: u64,
    /// The cluster's time, in milliseconds since 1970.
    time_ms: u64,
    /// The backup's age, by this machine's clock.
    age_ms: u64,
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
            age_ms: epoch_os::clock::unix_ms().saturating_sub(state.now_ms()),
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
            (
                "time",
                &times::moment(self.time_ms, epoch_os::clock::unix_ms()),
            ),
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
