//! `backup save` and `backup status`.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use epoch_core::error_chain;
use epoch_store::{RealFs, snapshot};
use serde::Serialize;

use crate::args::Globals;
use crate::exit::{CliError, CliResult};
use crate::output::{pairs, progress_bar};
use crate::{files, times};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum BackupCommand {
    /// Write a backup of the running cluster. `epochd restore` starts a new incarnation from it.
    Save {
        /// A new file; an existing one is never overwritten. Keep it secret: it holds session ids.
        file: PathBuf,
    },
    /// Check every byte of a backup and show what it holds, offline. Fails if it is damaged.
    Status {
        /// The backup.
        file: PathBuf,
    },
}

impl BackupCommand {
    pub(crate) async fn run(self, cli: &Globals) -> CliResult {
        let (status, file) = match self {
            Self::Save { file } => (save(cli, &file).await?, file),
            Self::Status { file } => (BackupStatus::of(&file)?, file),
        };
        let text = pairs(&[
            ("backup", &file.display()),
            ("cluster", &status.cluster_id),
            ("incarnation", &status.incarnation),
            ("time", &times::rfc3339(status.time_ms)),
            ("log index", &status.index),
            ("state hash", &status.hash),
            ("bytes", &status.bytes),
            ("sessions", &status.sessions),
            ("grants", &status.grants),
            ("records", &status.records),
        ]);
        cli.printer.result(&status, || text)
    }
}

async fn save(cli: &Globals, path: &Path) -> CliResult<BackupStatus> {
    let client = cli.client()?;
    let unwritable = |error| files::unwritable(CliError::local, "backup", path, &error);
    if path.exists() {
        return Err(unwritable(io::ErrorKind::AlreadyExists.into()));
    }
    let mut file = files::temporary_for(path).map_err(unwritable)?;
    // The backup call has no deadline, so first check that some node answers.
    client.status().await?;
    let mut backup = client.backup().await?;
    let bar = progress_bar("{wide_bar} {bytes}/{total_bytes} {eta}");
    while let Some(part) = backup.next().await? {
        bar.set_length(part.total_bytes);
        file.write_all(&part.data).map_err(unwritable)?;
        bar.inc(part.data.len() as u64);
    }
    bar.finish_and_clear();
    let status = BackupStatus::of(file.path())?;
    files::persist_new(file, path).map_err(unwritable)?;
    Ok(status)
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
    /// Reads and checks every byte.
    fn of(path: &Path) -> CliResult<Self> {
        let (state, meta) = snapshot::load_backup(&RealFs, path).map_err(|error| {
            let why = error_chain(&error.source);
            let message = format!("{} is not an intact backup: {why}", path.display());
            CliError::local(message, "use another one")
        })?;
        let counts = state.counts();
        Ok(Self {
            cluster_id: state.cluster_id().to_string(),
            incarnation: state.incarnation().to_string(),
            index: meta.index,
            time_ms: state.now_ms(),
            hash: state.hash().to_string(),
            bytes: std::fs::metadata(path).map_or(0, |metadata| metadata.len()),
            sessions: counts.sessions,
            grants: counts.grants,
            records: counts.records,
        })
    }
}
