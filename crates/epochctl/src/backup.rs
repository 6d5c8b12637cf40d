//! `backup`: one of the running cluster, and whether one is whole.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use epoch_client::Client;
use epoch_core::error_chain;
use epoch_store::{RealFs, snapshot};
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;
use tempfile::NamedTempFile;

use crate::args::BackupCommand;
use crate::exit::Failure;
use crate::output::{Output, pairs};
use crate::times;

pub(crate) async fn backup(
    client: impl FnOnce() -> Result<Client, Failure>,
    output: Output,
    command: BackupCommand,
) -> Result<(), Failure> {
    match command {
        BackupCommand::Save { file } => save(&client()?, output, &file).await,
        BackupCommand::Status { file } => status(output, &file),
    }
}

async fn save(client: &Client, output: Output, path: &Path) -> Result<(), Failure> {
    let unwritten = |error: io::Error| {
        let next_step = match error.kind() {
            io::ErrorKind::AlreadyExists => "give another name: it is never overwritten",
            _ => "check the folder and its space",
        };
        let message = format!("cannot write the backup to {}: {error}", path.display());
        Failure::local(message, next_step)
    };
    if path.exists() {
        return Err(unwritten(io::ErrorKind::AlreadyExists.into()));
    }
    let folder = match path.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder,
        Some(_) | None => Path::new("."),
    };
    // Readable by its user alone, as what is in it demands.
    let mut file = NamedTempFile::new_in(folder).map_err(unwritten)?;
    // Its own answer may take any time; whether there is a node at all must not.
    client.status().await?;
    let mut backup = client.backup().await?;
    let bar = ProgressBar::new(0).with_style(bytes_style());
    while let Some(part) = backup.next().await? {
        bar.set_length(part.total_bytes);
        file.write_all(&part.data).map_err(unwritten)?;
        bar.inc(u64::try_from(part.data.len()).unwrap_or(0));
    }
    bar.finish_and_clear();
    file.as_file().sync_all().map_err(unwritten)?;
    let status = BackupStatus::of(file.path())?;
    file.persist_noclobber(path)
        .map_err(|error| unwritten(error.error))?;
    let synced = File::open(folder).and_then(|folder| folder.sync_all());
    synced.map_err(unwritten)?;
    status.show(output, path)
}

fn bytes_style() -> ProgressStyle {
    let style = ProgressStyle::with_template("{wide_bar} {bytes}/{total_bytes} {eta}");
    style.unwrap_or_else(|_malformed| ProgressStyle::default_bar())
}

fn status(output: Output, path: &Path) -> Result<(), Failure> {
    BackupStatus::of(path)?.show(output, path)
}

/// What is in a whole backup.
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
    fn of(path: &Path) -> Result<Self, Failure> {
        let (state, meta) = snapshot::load_backup(&RealFs, path).map_err(|error| {
            let why = error_chain(&error.source);
            let message = format!("{} is no whole backup: {why}", path.display());
            Failure::local(message, "use another one")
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

    fn show(&self, output: Output, path: &Path) -> Result<(), Failure> {
        output.result(self, || {
            pairs([
                ("backup", PathBuf::from(path).display().to_string()),
                ("cluster", self.cluster_id.clone()),
                ("incarnation", self.incarnation.clone()),
                ("time", times::rfc3339(self.time_ms)),
                ("log index", self.index.to_string()),
                ("state hash", self.hash.clone()),
                ("bytes", self.bytes.to_string()),
                ("sessions", self.sessions.to_string()),
                ("grants", self.grants.to_string()),
                ("records", self.records.to_string()),
            ])
        })
    }
}
