//! The state cache holds the rows that changed since a snapshot. A start loads that snapshot,
//! overlays these rows, and replays only the log after them. It is never the only copy: snapshots
//! and the log hold the same data.
//!
//! In its folder's name, its metric, messages and log targets, the state cache is called the
//! "checkpoint". It has nothing to do with the signed checkpoints of the history.
//!
//! # Guarantees
//!
//! - A loaded state is always one that was saved: it has the hash that the table's head names.
//! - A table that is damaged, half written, foreign, or based on a missing snapshot is logged and
//!   removed. The node then starts from a snapshot.
//! - A panic or hang inside sled ends neither the start nor the process, provided that the panic
//!   hook calls [`contains_panic`]. If the process dies anyway, the next start finds the marker
//!   `<folder>.opening` and removes the table unread.
//! - The marker also exists while a table is made or removed. So a process that ends at that
//!   moment, even by a clean stop, leaves nothing that looks like damage.
//! - A finished save survives a power failure. A power failure during a save may cost the whole
//!   state cache, because sled reuses space that it has not synced yet.
//! - Saves on top of a damaged file may be lost: sled can mistake damage for the end of the file,
//!   and find the old tail again later. An earlier saved state is then loaded, or none. The next
//!   chain is not affected, because each chain gets a new table.
//!
//! # Chains
//!
//! A chain starts at a snapshot, its base, or at the empty state. Each save appends the changes since
//! the previous save, and the last change of a row wins. The next snapshot starts a new chain.
//!
//! Storing each row under its own sled key would need no base snapshot, but costs too much. For 1M
//! held scopes (150 MB of rows) it took 660 MiB to 3 GiB of memory, 640 to 750 MB of disk, 10 s to
//! write and 4 s to load; a snapshot loads in 0.7 s. Chunks under rising keys take about twice
//! their size on disk, and 0.5 s for 100 MB.
//!
//! The table is open only during a call, because an open one holds far more memory than its cache size:
//! each of sled's 256 cache shards evicts only after 64 accesses, and never its last leaf. To open it
//! again, sled replays only what the last save wrote.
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
//! A chunk has about 2 KiB, or one item of at most 6 KiB. Chunks must be small: a sled leaf holds
//! up to 16 values, and sled would put a leaf of 128 KiB or more into a blob file, which it never
//! syncs.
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
//! leftovers: of an interrupted save, or of an earlier version's previous chain. Nothing reads them.

mod bounds;
mod chain;
mod changed;
mod chunk;
mod contained;
mod error;
mod folder;
mod head;
mod load;
mod open;
mod save;
mod table;
#[cfg(test)]
mod tests;

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use epoch_core::error_chain;

pub use self::chain::{Base, Chain};
pub use self::contained::contains_panic;
pub use self::error::{ChunkError, OffReason, StateCacheError, TableError, Unusable};
pub use self::folder::marker_file;
pub use self::load::Loaded;
pub use self::save::Saved;

use self::chain::StoredChain;
use self::folder::Marker;

/// The base time limit for one step in sled. A large sled file adds to the limit.
const STEP_TIME: Duration = Duration::from_secs(30);
/// A step's time limit grows by one second per `STEP_BYTES_PER_S` bytes of sled's file, because
/// opening the table reads that file, possibly from a slow disk.
const STEP_BYTES_PER_S: u64 = 4 << 20;

/// A node's state cache. Calls block.
pub struct StateCache {
    folder: PathBuf,
    held: Option<StoredChain>,
    /// Whether sled has hung or panicked. If so, it is not called again.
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
            held: None,
            off: true,
        }
    }

    /// Removes an unusable state cache.
    fn give_up(&mut self, why: Unusable) -> Result<Unusable, StateCacheError> {
        tracing::warn!(
            target: "epochd_store::checkpoint",
            checkpoint = %self.folder.display(),
            error = error_chain(&why),
            "the checkpoint is unusable; continuing without it"
        );
        // Turn the cache off only if a sled thread has hung or died, which affects every table in
        // the process. A panic in a call affects only this table.
        if let Unusable::Gone(OffReason::Stalled(_) | OffReason::ThreadDied | OffReason::Earlier) =
            why
        {
            self.off = true;
        }
        self.remove()?;
        Ok(why)
    }

    /// Durably removes all of the cache's files. The marker is removed last.
    fn remove(&mut self) -> Result<(), StateCacheError> {
        self.held = None;
        let marker = Marker::beside(&self.folder);
        marker.set()?;
        folder::clear(&self.folder)?;
        marker.remove()
    }

    /// The chain that the table holds.
    #[must_use]
    pub fn chain(&self) -> Option<Chain> {
        self.held.as_ref().map(|held| held.chain)
    }

    fn step_time_max(&self) -> Duration {
        step_time_max(&self.folder)
    }
}

fn step_time_max(folder: &Path) -> Duration {
    STEP_TIME.saturating_add(Duration::from_secs(
        folder::db_bytes(folder) / STEP_BYTES_PER_S,
    ))
}
