//! Recovery at start: loads the newest state, and checks that the log continues from it.
//!
//! # Promises
//!
//! - The state is the newest one among the intact snapshots and the state cache on top of its base
//!   snapshot, fully checked. If there is none, it is the fresh state.
//! - A node never starts from a state below the log's purge point, because the entries between the
//!   two are gone. The result is then [`Recovery::Gap`].
//! - Recovery removes nothing but an unusable state cache.
//! - Data in a newer format is refused and left unchanged.

#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use epoch_core::error_chain;
use epochd_machine::{State, Unreadable};

use crate::fs::FileSystem;
use crate::log::{Log, LogOptions, OpenError};
use crate::snapshot::{self, FolderError, SnapshotFile, SnapshotMeta, Snapshots};
use crate::state_cache::{Base, StateCache, StateCacheError};

const LOG: &str = "log";
const SNAPSHOTS: &str = "snapshots";

/// Where a node stores its data.
#[derive(Clone, Debug)]
pub struct StorePaths {
    /// The file system of the log and the snapshots.
    pub fs: Arc<dyn FileSystem>,
    /// The parent of the folders `log` and `snapshots`.
    pub folder: PathBuf,
    /// The state cache's folder. It is always on the real file system: sled supports no other.
    /// `None` disables the state cache.
    pub state_cache: Option<PathBuf>,
}

impl StorePaths {
    /// Everything under `folder`, on the real file system.
    #[must_use]
    pub fn real(folder: &Path) -> Self {
        Self {
            fs: crate::RealFs::shared(),
            folder: folder.to_path_buf(),
            state_cache: Some(folder.join("checkpoint")),
        }
    }
}

/// The result of [`recover`].
#[derive(Debug)]
pub enum Recovery {
    /// The log continues from the state.
    Complete(Box<Recovered>),
    /// Entries are missing between the newest state and the log.
    Gap(LogGap),
}

/// The opened stores, and a state from which the log continues.
#[derive(Debug)]
pub struct Recovered {
    /// The log. The caller applies the entries that follow `state`, once they are known to be
    /// committed. The log may end before the state's index, if the process died between receiving a
    /// snapshot and purging the log.
    pub log: Log,
    /// The snapshots.
    pub snapshots: Snapshots,
    /// The state cache. If the state came from it, the next save extends its chain.
    pub state_cache: StateCache,
    /// The state.
    pub state: State,
    /// The state's log position; `None` for the fresh state, before the first entry.
    pub meta: Option<SnapshotMeta>,
    /// Where the state came from.
    pub source: StateSource,
}

/// Where a recovered state came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StateSource {
    /// No state was stored.
    Fresh,
    /// The state came from the state cache, on top of its base snapshot. The variant is named
    /// `Checkpoint` because the node prints this name in its log messages.
    Checkpoint,
    /// A snapshot.
    Snapshot,
}

/// The newest state is below the log's purge point, because a newer one is damaged or gone. The node
/// needs a peer's snapshot at [`LogGap::purged`] or above. Store it with [`Snapshots::receive`], then
/// call [`recover`] again. The log is closed meanwhile.
#[derive(Debug)]
pub struct LogGap {
    /// The snapshots. [`Snapshots::damaged`] says what is wrong with them.
    pub snapshots: Snapshots,
    /// Index of the newest state; `None` if there is none.
    pub index: Option<u64>,
    /// The log's purge point.
    pub purged: u64,
}

/// Why recovery failed.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The log cannot be opened.
    #[error(transparent)]
    Log(#[from] OpenError),
    /// The snapshot folder cannot be opened.
    #[error(transparent)]
    Snapshots(#[from] FolderError),
    /// The state cache can be neither opened nor emptied.
    #[error(transparent)]
    StateCache(#[from] StateCacheError),
    /// The data is in a format that this version cannot read.
    #[error("another version of epochd wrote this data folder")]
    Format(#[source] Unreadable),
    /// A snapshot belongs to another cluster.
    #[error(
        "{} belongs to another cluster, incarnation or group than this node: was the data folder \
         mixed up with another one? If its own data is gone, replace the node. {}",
        .0.display(), crate::HOW_TO_REPLACE
    )]
    Foreign(PathBuf),
}

/// Opens log, snapshots and state cache, and loads the newest state. `fresh` is the state before the
/// first entry. A stored state must have the same cluster, incarnation and group.
///
/// # Errors
/// Returns [`RecoverError`]. A damaged state cache or snapshot is not an error: recovery skips it.
pub fn recover(
    paths: &StorePaths,
    log_options: LogOptions,
    fresh: State,
) -> Result<Recovery, RecoverError> {
    let StorePaths { fs, folder, .. } = paths;
    let log = Log::open(Arc::clone(fs), &folder.join(LOG), log_options)?;
    let snapshots = Snapshots::open(Arc::clone(fs), &folder.join(SNAPSHOTS))?;
    let mut damaged = snapshots.damaged().iter();
    if let Some(unreadable) = damaged.find_map(|error| Unreadable::behind(error)) {
        return Err(RecoverError::Format(unreadable));
    }
    let mut state_cache = match &paths.state_cache {
        Some(folder) => StateCache::open(folder, &fresh)?.0,
        None => StateCache::off(),
    };
    let found = newest_state(fs.as_ref(), &snapshots, &mut state_cache, &fresh)?;
    let (state, meta, source) = match found {
        Some((state, meta, source)) => (state, Some(meta), source),
        None => (fresh, None, StateSource::Fresh),
    };
    let index = meta.as_ref().map(|meta| meta.index);
    let purged = log.purged().map(|purged| purged.index);
    let last = log.last_index();
    tracing::info!(from = ?source, index, purged, last, "newest state on the disk");
    match purged {
        // `None`, the fresh state, sorts below index 0.
        Some(purged) if index < Some(purged) => Ok(Recovery::Gap(LogGap {
            snapshots,
            index,
            purged,
        })),
        Some(_) | None => Ok(Recovery::Complete(Box::new(Recovered {
            log,
            snapshots,
            state_cache,
            state,
            meta,
            source,
        }))),
    }
}

/// The newest state that can be loaded. If the state cache is newer than every snapshot, only its
/// base snapshot is read.
fn newest_state(
    fs: &dyn FileSystem,
    snapshots: &Snapshots,
    state_cache: &mut StateCache,
    fresh: &State,
) -> Result<Option<(State, SnapshotMeta, StateSource)>, RecoverError> {
    let whole = snapshots.whole();
    for file in &whole {
        let newer = state_cache
            .chain()
            .filter(|chain| chain.index > file.meta.index);
        if newer.is_some()
            && let Some((state, meta)) = load_state_cache(fs, &whole, state_cache)?
        {
            return Ok(Some((state, meta, StateSource::Checkpoint)));
        }
        match snapshot::load(fs, file) {
            Ok((state, _)) if !state.is_of_same_group(fresh) => {
                return Err(RecoverError::Foreign(file.path.clone()));
            }
            Ok((state, meta)) => return Ok(Some((state, meta, StateSource::Snapshot))),
            // The snapshot's hash matched, so either it was written wrongly or the disk has just
            // failed.
            Err(error) => tracing::error!(
                snapshot = %file.path.display(),
                error = error_chain(&error.source),
                "a snapshot cannot be loaded"
            ),
        }
    }
    let loaded = load_state_cache(fs, &whole, state_cache)?;
    Ok(loaded.map(|(state, meta)| (state, meta, StateSource::Checkpoint)))
}

/// The state cache's state. A state cache that fails to load is removed.
fn load_state_cache(
    fs: &dyn FileSystem,
    whole: &[SnapshotFile],
    state_cache: &mut StateCache,
) -> Result<Option<(State, SnapshotMeta)>, StateCacheError> {
    let base = state_cache.chain().and_then(|chain| chain.base);
    let base = whole
        .iter()
        .find(|file| Some(Base::from(&file.meta)) == base);
    // `load` has logged why the state cache is unusable.
    Ok(state_cache.load(fs, base)?.unwrap_or_default())
}
