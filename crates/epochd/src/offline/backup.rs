//! `epochd backup`: writes a backup from the folder of a node that is not running.

use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use epochd_store::{RealFs, snapshot};

use crate::offline::inspect;

/// The command line of `epochd backup`.
#[derive(Debug, Clone, Args)]
pub struct BackupArgs {
    /// The node's data folder. The node must not be running.
    #[arg(long, env = "EPOCHD_DATA_DIR", value_name = "DIR")]
    data_dir: PathBuf,
    /// Write the backup here. An existing file is never overwritten.
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

/// Runs `epochd backup`, and returns the line to print.
///
/// # Errors
/// Fails if the folder yields no state, or if the file cannot be written.
pub fn run(args: &BackupArgs) -> anyhow::Result<String> {
    let file = args.file.display();
    ensure!(
        args.file != Path::new("-"),
        "epochd backup does not write to standard output: name a file"
    );
    ensure!(
        !args.file.exists() && !args.file.is_symlink(),
        "{file} exists already, and is never overwritten: choose another name"
    );
    let report = inspect::inspect(&args.data_dir, None)?;
    let Some((state, meta)) = &report.newest else {
        bail!(
            "no state can be read from {}: see epochd inspect. If its snapshots folder has files, the \
             newest one is also a backup",
            args.data_dir.display()
        );
    };
    let folder = match args.file.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder,
        Some(_) | None => Path::new("."),
    };
    let temporary = crate::offline::private_folder_in(folder)
        .with_context(|| format!("{} cannot be written", folder.display()))?;
    let written = snapshot::write(&RealFs::shared(), temporary.path(), state, meta, &mut || {})?;
    tempfile::TempPath::try_from_path(written.file.path)?
        .persist_noclobber(&args.file)
        .map_err(|failed| failed.error)
        .and_then(|()| std::fs::File::open(folder)?.sync_all())
        .with_context(|| format!("{file} cannot be written"))?;
    let as_of =
        humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(state.now_ms()));
    Ok(format!("{file} has the state as of {as_of}"))
}
