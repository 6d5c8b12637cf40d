//! `epochd inspect`: reports what is in a data folder. It verifies every checksum and changes
//! nothing.

mod report;

use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, bail};
use clap::Args;
use epochd_consensus::GROUP;
use epochd_consensus::offline::{Replay, check_owner, has_been_served, remembered_loss};
use epochd_machine::{State, Unreadable};
use epochd_store::snapshot::{self, SnapshotFile, SnapshotMeta};
use epochd_store::state_cache::{self, StateCache, TableError, Unusable};
use epochd_store::{FolderLock, HOW_TO_REPLACE, LogReader, LogReport, RealFs, inspect_log};

pub use self::report::InspectReport;
use epochd_net::tls::PeerTls;
use epochd_node::bootstrap::BootstrapFile;
use epochd_node::{Keys, check_rollbacks_file};

use self::report::{LogSummary, StateSummary, StoredState};

/// The command line of `epochd inspect`.
#[derive(Debug, Clone, Args)]
pub struct InspectArgs {
    /// The node's data folder. The node must not be running.
    #[arg(long, env = "EPOCHD_DATA_DIR", value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Report the state as of this log index, instead of the log's last one.
    #[arg(long, value_name = "INDEX")]
    pub index: Option<u64>,
    /// Print JSON instead of tables.
    #[arg(long)]
    pub json: bool,
}

/// Reads a data folder, with the state as of `index` or of the log's end.
///
/// # Errors
/// Fails if the folder does not exist, if a process has locked it, or if only a newer version can
/// read it. Damage is not an error: it is part of the report.
pub fn inspect(folder: &Path, index: Option<u64>) -> anyhow::Result<InspectReport> {
    let read = read(folder, index);
    let unreadable = match &read {
        Ok(report) => report.unreadable,
        Err(error) => Unreadable::behind(error.as_ref()),
    };
    unreadable.map_or(read, |unreadable| Err(unreadable.into()))
}

fn read(folder: &Path, index: Option<u64>) -> anyhow::Result<InspectReport> {
    if !folder.is_dir() {
        bail!("{} is no folder", folder.display());
    }
    let _lock = lock(folder)?;
    read_locked(folder, index)
}

/// Reads a folder whose [`lock`] the caller holds.
pub(crate) fn read_locked(folder: &Path, index: Option<u64>) -> anyhow::Result<InspectReport> {
    let mut report = InspectReport::default();
    let Some(bootstrap) = report.check(BootstrapFile::read(folder)) else {
        return Ok(report);
    };
    report.node = Some(bootstrap.node);
    report.cluster_id = Some(bootstrap.cluster_id.to_string());
    report.incarnation = Some(bootstrap.incarnation.to_string());
    if !has_been_served(folder) {
        report.notes.push("it has never been started".to_owned());
        return Ok(report);
    }
    let fresh = State::new(bootstrap.cluster_id, bootstrap.incarnation, GROUP);
    let mut base = ReplayBase {
        state: fresh.clone(),
        meta: None,
        at_most: index.unwrap_or(u64::MAX),
    };
    let intact = inspect_snapshots(folder, &mut report, &mut base);
    inspect_state_cache(folder, &intact, &fresh, &mut report, &mut base)?;
    let log = report.check(inspect_log(&RealFs, &folder.join("log")));
    let log_is_new = log.as_ref().is_some_and(|(log, _)| {
        log.vote.is_none() && log.last_index.is_none() && log.purged.is_none()
    });
    inspect_small_files(folder, &bootstrap, log_is_new, &mut report);
    if let Some((log, reader)) = log {
        report.log = Some(LogSummary::of(&log));
        replay(base, index, &log, &reader, &mut report)?;
    }
    Ok(report)
}

/// Locks the folder, so that no node starts in it meanwhile. A folder in which no node has ever run
/// has no lock to take.
pub(crate) fn lock(folder: &Path) -> anyhow::Result<Option<FolderLock>> {
    if !folder.join("LOCK").exists() {
        return Ok(None);
    }
    match FolderLock::acquire(&RealFs, folder) {
        Ok(lock) => Ok(Some(lock)),
        Err(error @ epochd_store::LockError::Held(_)) => Err(error.into()),
        // The disk is probably mounted read-only, in which case no node can start there either.
        Err(_) => Ok(None),
    }
}

/// Checks the signing keys, the certificate, the folder's owner, and what is remembered of the
/// peers and of rollbacks.
fn inspect_small_files(
    folder: &Path,
    bootstrap: &BootstrapFile,
    log_is_new: bool,
    report: &mut InspectReport,
) {
    let keys = report.check(Keys::open(folder, bootstrap.node));
    if keys.is_some_and(|keys| keys.is_empty()) {
        let remark =
            "it has no signing key: it will make one, which the root key has to put in a bundle";
        report.notes.push(remark.to_owned());
    }
    report.check(PeerTls::open(folder, bootstrap.peer_name()));
    report.check(check_owner(folder, &bootstrap.for_consensus(), log_is_new));
    report.check(check_rollbacks_file(folder));
    report.check(BootstrapFile::stored_addresses(folder));
    if let Some(Some(why)) = report.check(remembered_loss(folder)) {
        let remark = format!("it neither votes nor leads: {why}. {HOW_TO_REPLACE}");
        report.notes.push(remark);
    }
}

/// Holds the newest state found so far whose log index is at most `at_most`.
struct ReplayBase {
    state: State,
    meta: Option<SnapshotMeta>,
    at_most: u64,
}

impl ReplayBase {
    fn offer(&mut self, state: State, meta: SnapshotMeta) {
        let current = self.meta.as_ref().map(|current| current.index);
        if current < Some(meta.index) && meta.index <= self.at_most {
            self.state = state;
            self.meta = Some(meta);
        }
    }
}

/// Checks each snapshot, and returns those that load.
fn inspect_snapshots(
    folder: &Path,
    report: &mut InspectReport,
    base: &mut ReplayBase,
) -> Vec<SnapshotFile> {
    let mut intact = Vec::new();
    let files = snapshot::files(&RealFs, &folder.join("snapshots"));
    let files = report.check(files.context("the snapshots cannot be listed"));
    for path in files.unwrap_or_default() {
        // Verify the hash before loading. Otherwise a row that only a newer version can read could
        // not be told apart from corruption.
        let verified = snapshot::verify(&RealFs, &path);
        let loaded = verified.and_then(|meta| {
            let path = path.clone();
            snapshot::load(&RealFs, &SnapshotFile { path, meta })
        });
        if let Some((state, meta)) = report.check(loaded) {
            let bytes = std::fs::metadata(&path).map_or(0, |metadata| metadata.len());
            report
                .snapshots
                .push(StoredState::of(&path, bytes, &state, &meta));
            base.offer(state, meta.clone());
            intact.push(SnapshotFile { path, meta });
        }
    }
    intact
}

/// Checks a copy of the state cache, because sled writes to a table when it opens it. The folder,
/// the report and the messages call the state cache "checkpoint".
fn inspect_state_cache(
    folder: &Path,
    intact: &[SnapshotFile],
    fresh: &State,
    report: &mut InspectReport,
    base: &mut ReplayBase,
) -> anyhow::Result<()> {
    let original = folder.join("checkpoint");
    if !original.is_dir() {
        if original.symlink_metadata().is_ok() {
            report.damaged(&anyhow!("{} is no folder", original.display()));
        }
        return Ok(());
    }
    let space = "the checkpoint is read from a copy: TMPDIR must name a folder with room for it";
    let temporary = crate::offline::private_folder_in(&std::env::temp_dir()).context(space)?;
    let copy = temporary.path().join("checkpoint");
    let bytes = copy_state_cache(&original, &copy)
        .with_context(|| format!("{} cannot be copied", original.display()))
        .context(space)?;
    match load_state_cache(&copy, intact, fresh)? {
        Ok(Some((state, meta))) => {
            report.checkpoint = Some(StoredState::of(&original, bytes, &state, &meta));
            base.offer(state, meta);
        }
        Ok(None) => {}
        Err(why) => {
            let what = format!("{} cannot be used by the next start", original.display());
            // A state cache that is unusable because of a crash gets a note, and does not count as
            // damage.
            let by_crash = matches!(
                why,
                Unusable::Marked | Unusable::Table(TableError::NoBase(_))
            );
            let why = anyhow::Error::new(why).context(what);
            if by_crash {
                report.notes.push(format!("{why:#}"));
            } else {
                report.damaged(&why);
            }
        }
    }
    Ok(())
}

fn load_state_cache(
    folder: &Path,
    intact: &[SnapshotFile],
    fresh: &State,
) -> anyhow::Result<Result<Option<(State, SnapshotMeta)>, Unusable>> {
    let (mut cache, found) = StateCache::open(folder, fresh)?;
    let chain = match found {
        Ok(chain) => chain,
        Err(why) => return Ok(Err(why)),
    };
    let begins_at = chain.and_then(|chain| chain.base);
    let file = intact
        .iter()
        .find(|file| Some(state_cache::Base::from(&file.meta)) == begins_at);
    Ok(cache.load(&RealFs, file)?)
}

/// Copies the folder and its marker file. Returns the folder's size in bytes.
fn copy_state_cache(from: &Path, to: &Path) -> io::Result<u64> {
    let marker = state_cache::marker_file(from);
    if marker.exists() {
        std::fs::copy(marker, state_cache::marker_file(to))?;
    }
    std::fs::create_dir(to)?;
    copy_folder(from, to)
}

/// Copies a folder, and returns the number of bytes copied.
pub(crate) fn copy_folder(from: &Path, to: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            std::fs::create_dir(&target)?;
            bytes += copy_folder(&entry.path(), &target)?;
        } else {
            // Do not copy the permissions: sled cannot open a read-only copy.
            let mut original = std::fs::File::open(entry.path())?;
            bytes += io::copy(&mut original, &mut std::fs::File::create(target)?)?;
        }
    }
    Ok(bytes)
}

/// Applies the log to the newest state, up to `index` or to the log's end. The last entries may be
/// uncommitted. Fails if this disk cannot yield the state of `index`.
fn replay(
    base: ReplayBase,
    index: Option<u64>,
    log: &LogReport,
    reader: &LogReader,
    report: &mut InspectReport,
) -> anyhow::Result<()> {
    let purged = log.purged.as_ref().map(|purged| purged.index);
    let reaches = base.meta.as_ref().map(|meta| meta.index);
    if let Some(purged) = purged.filter(|purged| reaches < Some(*purged)) {
        if let Some(index) = index {
            bail!("a state of index {index} is not on this disk any more");
        }
        report.damage.push(format!(
            "the log begins after index {purged}, and no state on this disk reaches it: the next \
             start fetches a peer's snapshot. If it is the only node, restore a backup"
        ));
        return Ok(());
    }
    let mut replay = Replay::new(base.state, base.meta.as_ref())?;
    let replayed = replay.run(reader, index.unwrap_or(u64::MAX));
    if report.check(replayed).is_none() {
        return Ok(());
    }
    let at = replay.index().unwrap_or(0);
    if let Some(index) = index.filter(|index| *index != at) {
        bail!("a state of index {index} is not on this disk yet: the log ends at {at}");
    }
    let newest = replay.finish()?;
    report.state = Some(StateSummary::of(&newest.0, at));
    report.newest = Some(newest);
    Ok(())
}
