//! One node's copy of the history of grants.
//!
//! Applied leaves wait in a queue, then in the open segment, which is in memory. Until the next
//! [`History::flush`], the Raft log is their durable copy: a restart applies them again.
//!
//! Architecture invariant: no failure here stops the node. What is lost becomes a gap, which peers fill.

mod fetched;
mod filter;
mod folder;
mod packed;
mod segment;
#[cfg(test)]
mod tests;
mod view;

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use epoch_core::Incarnation;
use epochd_history::Block;
use parking_lot::Mutex;

use self::folder::Folder;
pub use self::segment::SegmentError;
pub use self::view::{Gap, View};
use crate::FileSystem;

/// The queue of leaves is due to be written once it has this many bytes.
const QUEUE_BYTES_DUE: usize = 128 << 10;
/// The queue is dropped if it reaches this size, which means that the disk hangs. The limit is
/// large enough for all the leaves that a replay of the whole Raft log produces.
const QUEUE_BYTES_MAX: usize = 256 << 20;
/// One append counts as at most this many bytes towards the queue's limit. A single log entry can
/// end millions of grants, on all nodes at once, and must not overflow the queue.
const APPEND_BYTES_COUNTED_MAX: usize = 1 << 20;

/// How much history a node keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bounds {
    /// Leaves are dropped once they are this old, or up to a thirtieth of this age later.
    pub age_ms: u64,
    /// The size limit of the history's folder.
    pub bytes: u64,
}

/// The condition of a history.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// The history's size in bytes.
    pub bytes: u64,
    /// The time back to which the history reaches; `None` if it is empty.
    pub since_ms: Option<u64>,
    /// Whether the last pruning was caused by the size limit rather than by age.
    pub is_full: bool,
    /// The ranges of leaf numbers that the history should have according to its bounds, but lacks.
    /// The latest range comes first.
    pub lacking: Vec<Range<u64>>,
    /// How many of the lacking leaves come after the oldest leaf that the history has.
    pub missing: u64,
    /// Why the last write or check failed, if it did.
    pub failure: Option<String>,
    /// Damage that has not been repaired.
    pub damage: Option<String>,
}

/// A node's history. All operations may wait for the disk, except [`append`](Self::append) and
/// [`report`](Self::report).
#[derive(Debug)]
pub struct History {
    queue: Mutex<Queue>,
    folder: Mutex<Folder>,
    report: Mutex<Report>,
}

#[derive(Debug, Default)]
struct Queue {
    blocks: Vec<Block>,
    bytes: usize,
}

impl History {
    /// The name of the history's folder within a data folder.
    pub const FOLDER: &str = "history";

    /// Creates the history of a data folder. Its files are not read until the first appended block
    /// says where the log continues.
    #[must_use]
    pub fn new(fs: Arc<dyn FileSystem>, data: &Path, of: Incarnation, bounds: Bounds) -> Self {
        Self {
            queue: Mutex::default(),
            folder: Mutex::new(Folder::new(fs, data.join(Self::FOLDER), of, bounds)),
            report: Mutex::default(),
        }
    }

    /// Queues leaves. An empty block says where the log continues, after a start or a snapshot.
    /// Returns true when the queue has grown enough that the caller should call
    /// [`write`](Self::write).
    pub fn append(&self, blocks: Vec<Block>) -> bool {
        let size = |block: &Block| block.bytes() + size_of_val(block.start().hashes());
        let bytes: usize = blocks.iter().map(size).sum();
        let mut queue = self.queue.lock();
        if queue.bytes > QUEUE_BYTES_MAX {
            *queue = Queue::default();
        }
        let was_due = queue.bytes >= QUEUE_BYTES_DUE;
        queue.bytes += bytes.min(APPEND_BYTES_COUNTED_MAX);
        queue.blocks.extend(blocks);
        !was_due && queue.bytes >= QUEUE_BYTES_DUE
    }

    /// Moves the queued leaves into the folder, and then runs `work` on the folder.
    fn with_folder<T>(&self, work: impl FnOnce(&mut Folder) -> T) -> T {
        let mut folder = self.folder.lock();
        let queue = std::mem::take(&mut *self.queue.lock());
        for block in queue.blocks {
            folder.append(block);
        }
        let result = work(&mut folder);
        *self.report.lock() = folder.report();
        result
    }

    /// Compresses the queued leaves, and writes each segment that is complete as a result.
    pub fn write(&self) {
        self.with_folder(|_| {});
    }

    /// Makes all leaves durable. A failure shows in the [report](Self::report).
    pub fn flush(&self) {
        self.with_folder(Folder::flush);
    }

    /// Prunes by age if the time is known, and retries a failed write. While the disk `is_low` on
    /// space, the history does not grow.
    pub fn tend(&self, now_ms: Option<u64>, is_low: bool) {
        self.with_folder(|folder| folder.tend(now_ms, is_low));
    }

    /// Returns the history's condition, as of the last operation on its folder.
    pub fn report(&self) -> Report {
        self.report.lock().clone()
    }

    /// Runs `reader` on all that was appended so far. If `reader` hits a damaged or pruned segment,
    /// it is run again without that segment.
    ///
    /// # Errors
    /// Returns any I/O error from the disk.
    pub fn read<T>(&self, reader: impl Fn(&View) -> Result<T, SegmentError>) -> io::Result<T> {
        loop {
            let error = match reader(&self.with_folder(Folder::view)) {
                Ok(result) => return Ok(result),
                Err(error) => error,
            };
            if !error.is_damage() {
                return Err(io::Error::other(error));
            }
            self.with_folder(|folder| folder.discard(&error));
        }
    }
}
