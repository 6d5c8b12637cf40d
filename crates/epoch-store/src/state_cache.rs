//! The state cache holds the rows that changed since a snapshot. A start loads that snapshot, overlays
//! these rows, and replays only the log after them. It is never the only copy: snapshots and the log
//! hold the same.
//!
//! # Guarantees
//!
//! - A loaded state is one that was saved: it has the hash that its head names.
//! - A table that is damaged, half written, foreign, or based on a missing snapshot is logged and
//!   removed. The node then starts from a snapshot.
//! - A panic or hang inside sled ends neither the start nor the process, provided that the panic hook
//!   asks [`contains_panic`]. If the process dies anyway, the next start finds the marker
//!   `<folder>.opening` and removes the table unread.
//! - The marker also stands while a table is made or removed. So a process that ends at that moment,
//!   even by a clean stop, leaves nothing that looks like damage.
//! - A finished save survives a power failure. One during a save may cost the whole state cache,
//!   because sled reuses space that it has not synced yet.
//! - Saves on top of a damaged file may be lost: sled can mistake damage for the end of the file,
//!   and meet the old tail at a later start. An older saved state is then loaded, or none. This
//!   ends with the next chain, because a process's first chain gets a new table.
//!
//! # Chains
//!
//! A chain starts at a snapshot, its base, or at the empty state. Each save appends the changes since
//! the previous save, and the last change of a row wins. The next snapshot starts a new chain.
//!
//! One sled key for each row would need no base, but costs too much. For 1M held scopes (150 MB of
//! rows) it took 660 MiB to 3 GiB of memory, 640 to 750 MB of disk, 10 s to write and 4 s to load;
//! a snapshot loads in 0.7 s. Chunks under rising keys take 15 to 35 MiB of memory, about twice
//! their size on disk, and 0.5 s for 100 MB.
//!
//! # Table
//!
//! One sled tree, in a folder of its own.
//!
//! | key | value |
//! | --- | --- |
//! | 0 | the head |
//! | 1, number (8, big-endian) | a chunk of changed rows |
//!
//! A chunk has about 2 KiB, or one item of at most 6 KiB. A sled leaf holds up to 16 values, and from
//! 128 KiB on it would go into a blob file, which sled never syncs. Each of sled's 256 cache shards
//! also keeps a leaf or two in memory, whatever the cache size.
//!
//! A chunk is a sequence of items, each after its length (2, little-endian). An item is the byte 0
//! and a stored row, or the key of a removed row, which never begins with 0.
//!
//! The head, with little-endian numbers:
//!
//! | bytes | what |
//! | --- | --- |
//! | 8 | magic `EPOCHCKP` |
//! | 4 | the state's format; rows may be of earlier ones |
//! | 1 | 1 if the base is a snapshot, 0 if it is the empty state |
//! | 8 | the index of the base, or 0 |
//! | 8 | its term, or 0 |
//! | 8 | index of the last entry applied |
//! | 8 | its term |
//! | 4 | length of the opaque part |
//! | | the opaque part |
//! | | the state's header, as in a snapshot |
//! | 8 | number of the first chunk |
//! | 8 | how many chunks there are |
//!
//! The head is written in one batch with the last chunks of a save. Chunks that it does not count are
//! leftovers of an interrupted save, and the next save removes them. Chunk numbers rise across chains,
//! so no chunk is mistaken for one of another chain.

mod changed;
mod chunk;
mod contained;
mod error;
mod folder;
mod head;
mod table;
#[cfg(test)]
mod tests;

use std::fmt;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use epoch_core::error_chain;
use epoch_machine::{Changes, ROW_BYTES_MAX, State, Unreadable};

pub use self::contained::contains_panic;
pub use self::error::{ChunkError, OffReason, StateCacheError, TableError, Unusable};

use self::contained::{SledFailure, contained};
use self::folder::Marker;
use self::head::{HeadBytes, StateCacheHead};
use self::table::SledTable;
use crate::fs::FileSystem;
use crate::snapshot::read::RowReader;
use crate::snapshot::{DamageKind, SnapshotFile, SnapshotMeta};

/// Items are packed into chunks of up to this many bytes.
const CHUNK_BYTES: usize = 2 << 10;
/// Largest chunk, of a single item, in bytes.
const CHUNK_BYTES_MAX: usize = 6 << 10;
const _: () = assert!(ROW_BYTES_MAX + 3 <= CHUNK_BYTES_MAX);
/// Largest head, in bytes. There is only one, so its leaf stays small enough.
const HEAD_BYTES_MAX: usize = 32 << 10;
/// A new chain also gets a new table if the file has more bytes than this, and ...
const REBUILD_BYTES_MIN: u64 = 256 << 20;
/// ... is this many times as large as its content.
const REBUILD_FACTOR: u64 = 8;
/// How long sled may take for a step, plus ...
const STEP_TIME: Duration = Duration::from_secs(30);
/// ... one second for this many bytes of its file, which opening reads at a slow disk's pace.
const STEP_BYTES_PER_S: u64 = 4 << 20;

/// The snapshot that a chain begins at.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Base {
    /// Index of the last entry applied.
    pub index: u64,
    /// Its term.
    pub term: u64,
}

impl From<&SnapshotMeta> for Base {
    fn from(meta: &SnapshotMeta) -> Self {
        Self {
            index: meta.index,
            term: meta.term,
        }
    }
}

impl fmt::Display for Base {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "index {}, term {}", self.index, self.term)
    }
}

/// What a state cache holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Chain {
    /// Where it begins; `None` for the fresh state, before the first entry.
    pub base: Option<Base>,
    /// Index of the last entry applied to the state that was saved last.
    pub index: u64,
}

/// What a save did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Saved {
    /// It continued the chain.
    Appended {
        /// Bytes of the chunks written.
        bytes: u64,
    },
    /// It began a chain.
    Begun {
        /// Bytes of the chunks written.
        bytes: u64,
    },
    /// The changes continue neither the chain nor a snapshot. There is no state cache until the next
    /// snapshot.
    Nothing,
}

/// A chain and its chunks.
#[derive(Clone, Debug)]
struct StoredChain {
    chain: Chain,
    chunks: Range<u64>,
}

/// A node's state cache. Calls block.
pub struct StateCache {
    folder: PathBuf,
    table: Option<SledTable>,
    held: Option<StoredChain>,
    /// The number of the next chunk.
    next: u64,
    /// Whether there may be chunks that the head does not count.
    has_leftovers: bool,
    /// Whether an earlier process made the table.
    inherited: bool,
    /// [`REBUILD_BYTES_MIN`], which tests lower.
    rebuild_bytes_min: u64,
    /// Whether sled has hung or panicked: it is not called again.
    off: bool,
}

impl fmt::Debug for StateCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StateCache")
            .field("folder", &self.folder)
            .field("held", &self.held)
            .field("off", &self.off)
            .finish_non_exhaustive()
    }
}

impl StateCache {
    /// A state cache that holds nothing, and refuses every save.
    pub(crate) fn off() -> Self {
        Self {
            folder: PathBuf::new(),
            table: None,
            held: None,
            next: 0,
            has_leftovers: false,
            inherited: false,
            rebuild_bytes_min: REBUILD_BYTES_MIN,
            off: true,
        }
    }

    /// Opens the state cache in `folder`, which is created if missing, and reads which chain it
    /// holds. An unusable one, or one of another group than `fresh`, is logged and removed.
    ///
    /// # Errors
    /// The folder cannot be made or emptied, or is open elsewhere; or the state cache is of a format
    /// that cannot be read, and is left as it is.
    pub fn open(
        folder: &Path,
        fresh: &State,
    ) -> Result<(Self, Result<Option<Chain>, Unusable>), StateCacheError> {
        let mut cache = Self {
            folder: folder.to_path_buf(),
            off: false,
            ..Self::off()
        };
        let used = folder::create(folder)?;
        let marker = Marker::beside(folder);
        if marker.is_there() {
            let why = cache.give_up(Unusable::Marked)?;
            return Ok((cache, Err(why)));
        }
        if !used {
            return Ok((cache, Ok(None)));
        }
        folder::remove_unfinished(folder)?;
        marker.set()?;
        let found = match open_table(folder, fresh) {
            Ok((table, head, has_leftovers)) => {
                cache.table = Some(table);
                cache.has_leftovers = has_leftovers;
                cache.inherited = true;
                cache.hold(&head);
                marker.remove()?;
                Ok(cache.chain())
            }
            Err(SledFailure::Failed(TableError::InUse)) => {
                marker.remove()?;
                return Err(StateCacheError::InUse(folder.to_path_buf()));
            }
            Err(failure) => {
                if let SledFailure::Failed(error) = &failure
                    && let Some(unreadable) = Unreadable::behind(error)
                {
                    marker.remove()?;
                    return Err(StateCacheError::Format(unreadable));
                }
                Err(cache.give_up(failure.into())?)
            }
        };
        Ok((cache, found))
    }

    fn hold(&mut self, head: &StateCacheHead) {
        self.next = head.chunks.end;
        self.held = Some(StoredChain {
            chain: Chain {
                base: head.base,
                index: head.meta.index,
            },
            chunks: head.chunks.clone(),
        });
    }

    /// Removes an unusable state cache.
    fn give_up(&mut self, why: Unusable) -> Result<Unusable, StateCacheError> {
        tracing::warn!(
            target: "epoch_store::checkpoint",
            checkpoint = %self.folder.display(),
            error = error_chain(&why),
            "the checkpoint is unusable; starting without it"
        );
        // A panic affects only this table. A hung or dead sled thread affects all of them.
        if let Unusable::Gone(OffReason::Stalled(_) | OffReason::ThreadDied | OffReason::Earlier) =
            why
        {
            self.off = true;
        }
        self.remove()?;
        Ok(why)
    }

    /// Removes everything, durably, and the marker last.
    fn remove(&mut self) -> Result<(), StateCacheError> {
        self.held = None;
        let marker = Marker::beside(&self.folder);
        marker.set()?;
        if let Some(table) = self.table.take() {
            // Dropping it runs sled's code too. However that ends, the table is gone.
            let let_go = move |_: &_| {
                drop(table);
                Ok(())
            };
            drop(contained(self.step_time_max(), &mut || (), let_go));
        }
        folder::clear(&self.folder)?;
        marker.remove()
    }

    /// The chain that the table holds.
    #[must_use]
    pub fn chain(&self) -> Option<Chain> {
        self.held.as_ref().map(|held| held.chain)
    }

    /// Loads the state that was saved last, and checks it in full. `base` must be the chain's base.
    /// `None` if there is no chain. A chain that does not yield the state is logged and removed.
    ///
    /// Beside the state, memory is needed for the changed rows.
    ///
    /// # Errors
    /// The folder cannot be emptied.
    pub fn load(
        &mut self,
        fs: &dyn FileSystem,
        base: Option<&SnapshotFile>,
    ) -> Result<Result<Option<(State, SnapshotMeta)>, Unusable>, StateCacheError> {
        let Some(StoredChain { chain, chunks }) = self.held.clone() else {
            return Ok(Ok(None));
        };
        match self.load_chain(fs, base, chain, chunks) {
            Ok(loaded) => Ok(Ok(Some(loaded))),
            Err(failure) => self.give_up(failure.into()).map(Err),
        }
    }

    fn load_chain(
        &mut self,
        fs: &dyn FileSystem,
        base: Option<&SnapshotFile>,
        chain: Chain,
        chunks: Range<u64>,
    ) -> Result<(State, SnapshotMeta), SledFailure> {
        let base = match (chain.base, base) {
            (None, _) => None,
            (Some(named), Some(file)) if named == Base::from(&file.meta) => Some(file),
            (Some(named), _) => return Err(SledFailure::Failed(TableError::NoBase(named))),
        };
        let table = self.table.take().ok_or(TableError::NoHead);
        let table = table.map_err(SledFailure::Failed)?;
        let marker = Marker::beside(&self.folder);
        marker.set().map_err(in_folder)?;
        let read = contained(self.step_time_max(), &mut || (), move |steps| {
            let head = table.guarded(SledTable::head)?;
            let format = head.state.format;
            let changed = table.guarded(|table| table.changed(chunks, format, steps))?;
            Ok((table, head, changed))
        });
        marker.remove().map_err(in_folder)?;
        let (table, head, changed) = read?;
        self.table = Some(table);
        let meta = head.meta.clone();
        let rows = base.map(|file| open_rows(fs, file)).transpose();
        let state = rows
            .map_err(|kind| TableError::DamagedBase(Box::new(kind)))
            .and_then(|rows| changed.over(rows, head.state))
            .map_err(SledFailure::Failed)?;
        Ok((state, meta))
    }

    /// Saves `state`. `changes` are those since the state at index `since`, `None` being the fresh
    /// one, and `base` is the newest snapshot that is kept. Durable when this returns.
    ///
    /// If `changes` start at `base`, they begin a chain. If they start at the last save, they continue
    /// its chain. Otherwise there is no state cache until the next snapshot.
    ///
    /// `pace` is called between batches of 768 KiB: a caller that sleeps there leaves processor
    /// and disk to the log.
    ///
    /// # Errors
    /// Any error ends the chain, except [`StateCacheError::HeadTooLarge`], which leaves it as it was.
    pub fn save(
        &mut self,
        state: &State,
        meta: &SnapshotMeta,
        since: Option<u64>,
        changes: &Changes,
        base: Option<Base>,
        pace: &mut dyn FnMut(),
    ) -> Result<Saved, StateCacheError> {
        if self.off {
            return Err(StateCacheError::Off(OffReason::Earlier));
        }
        let goes_on = self.chain().filter(|chain| Some(chain.index) == since);
        let on_base = since == base.map(|base| base.index);
        let chain_base = match goes_on {
            Some(chain) if chain.base == base || !on_base => chain.base,
            Some(_) | None if on_base => base,
            Some(_) | None => {
                if self.held.is_some() {
                    self.remove()?;
                }
                return Ok(Saved::Nothing);
            }
        };
        let begins = goes_on.is_none_or(|chain| chain.base != chain_base);
        let head = HeadBytes::new(chain_base, meta, state).ok_or(StateCacheError::HeadTooLarge)?;
        let chain = Chain {
            base: chain_base,
            index: meta.index,
        };
        self.write(state, changes, &head, chain, begins, pace)
    }

    fn write(
        &mut self,
        state: &State,
        changes: &Changes,
        head: &HeadBytes,
        chain: Chain,
        begins: bool,
        pace: &mut dyn FnMut(),
    ) -> Result<Saved, StateCacheError> {
        let next = self.next;
        let old_chunks = self.held.take().map_or(next..next, |held| held.chunks);
        let replaced = begins && (self.inherited || self.is_bloated(&old_chunks));
        let old = self.table.take();
        let has_leftovers = std::mem::replace(&mut self.has_leftovers, false);
        let state = state.clone();
        let changes = changes.clone();
        let head = head.clone();
        let folder = self.folder.clone();
        let written = contained(self.step_time_max(), pace, move |steps| {
            let old = old.filter(|_| !replaced);
            let is_new = old.is_none();
            let marker = Marker::beside(&folder);
            let table = match old {
                Some(table) => table,
                None => {
                    marker.set().map_err(Box::new)?;
                    folder::clear(&folder).map_err(Box::new)?;
                    SledTable::open(&folder)?
                }
            };
            let written = table.guarded(|table| {
                if has_leftovers && !is_new {
                    table.remove_others(&old_chunks, steps)?;
                }
                let after = if begins { next..next } else { old_chunks };
                let written = table.write(&state, &changes, &head, after, steps)?;
                if begins && !is_new {
                    table.remove_others(&written.chunks, steps)?;
                }
                Ok::<_, TableError>(written)
            })?;
            if is_new {
                folder::sync_names(&folder)?;
                marker.remove().map_err(Box::new)?;
            }
            Ok((table, written))
        });
        let (table, written) = written.map_err(|failure| self.stop(failure))?;
        self.table = Some(table);
        self.inherited &= !begins;
        self.next = written.chunks.end;
        self.held = Some(StoredChain {
            chain,
            chunks: written.chunks,
        });
        let bytes = written.bytes;
        Ok(if begins {
            Saved::Begun { bytes }
        } else {
            Saved::Appended { bytes }
        })
    }

    /// After a panic or a hang, turns the state cache off for this process. The marker makes the next
    /// process start with an empty table.
    fn stop(&mut self, failure: SledFailure) -> StateCacheError {
        let reason = match failure {
            SledFailure::Failed(error) => return error.into(),
            SledFailure::Gone(reason) => reason,
        };
        self.off = true;
        match Marker::beside(&self.folder).set() {
            Ok(()) => StateCacheError::Off(reason),
            Err(error) => error,
        }
    }

    fn is_bloated(&self, chunks: &Range<u64>) -> bool {
        let bytes = folder::db_bytes(&self.folder);
        let held = (chunks.end - chunks.start).saturating_mul(CHUNK_BYTES as u64);
        bytes > self.rebuild_bytes_min && bytes / REBUILD_FACTOR > held
    }

    fn step_time_max(&self) -> Duration {
        step_time_max(&self.folder)
    }
}

impl From<SledFailure> for Unusable {
    fn from(failure: SledFailure) -> Self {
        match failure {
            SledFailure::Failed(error) => Self::Table(error),
            SledFailure::Gone(reason) => Self::Gone(reason),
        }
    }
}

/// The file beside the state cache's folder that exists while a table is opened, read, made or removed.
/// If a start finds it, the table is incomplete, or reading it may have killed the last process.
#[must_use]
pub fn marker_file(folder: &Path) -> PathBuf {
    Marker::beside(folder).path().to_path_buf()
}

fn in_folder(error: StateCacheError) -> SledFailure {
    SledFailure::Failed(TableError::Folder(Box::new(error)))
}

fn step_time_max(folder: &Path) -> Duration {
    STEP_TIME.saturating_add(Duration::from_secs(
        folder::db_bytes(folder) / STEP_BYTES_PER_S,
    ))
}

/// The table, its head, and whether there are chunks besides those that the head counts.
fn open_table(
    folder: &Path,
    fresh: &State,
) -> Result<(SledTable, StateCacheHead, bool), SledFailure> {
    if folder::has_blobs(folder).map_err(SledFailure::Failed)? {
        return Err(SledFailure::Failed(TableError::Blobs));
    }
    let path = folder.to_path_buf();
    let fresh = fresh.clone();
    contained(step_time_max(folder), &mut || (), move |_| {
        let table = SledTable::open(&path)?;
        let head = table.guarded(SledTable::head)?;
        if !head.state.empty.is_of_same_group(&fresh) {
            return Err(TableError::Foreign);
        }
        let has_leftovers = table.guarded(|table| table.has_others(&head.chunks))?;
        Ok((table, head, has_leftovers))
    })
}

fn open_rows(fs: &dyn FileSystem, file: &SnapshotFile) -> Result<RowReader, DamageKind> {
    RowReader::open(fs.open_to_read(&file.path)?)
}
