//! The state cache's table in sled. Everything here runs in a separate thread, which keeps sled's
//! panics and hangs away from the caller (`contained.rs`).

use std::fs::File;
use std::mem::ManuallyDrop;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use epochd_machine::{Changes, Format};
use sled::Batch;

use super::chain::StoredChain;
use super::changed::ChangedRows;
use super::chunk::Packer;
use super::contained::Steps;
use super::error::TableError;
use super::folder;
use super::head::{HeadBytes, StateCacheHead};

/// The key of the head. It sorts before those of the chunks.
const HEAD_KEY: [u8; 1] = [0];
/// What sled keeps in memory of the table, in bytes. Its default is 1 GiB.
const CACHE_BYTES: u64 = 4 << 20;
/// How many chunks are written in one atomic batch.
pub(super) const BATCH_CHUNKS: usize = 128;
/// How many chunks are read between two progress reports.
const READ_CHUNKS: usize = 128;

/// How many rounds of sled's garbage collection follow a batch. Each round frees up to 512 values,
/// and a batch replaces about ten values for each chunk.
const GARBAGE_ROUNDS: usize = BATCH_CHUNKS / 16;
/// The pause between two tries to open a locked table. With `LOCK_LOOKS` tries, that makes five
/// seconds.
const LOCK_LOOK: Duration = Duration::from_millis(5);
const LOCK_LOOKS: u32 = 1_000;
/// How sled's message begins when a folder is open elsewhere.
const LOCK_MESSAGE: &str = "could not acquire lock";

/// An open table.
pub(super) struct SledTable {
    db: sled::Db,
    folder: PathBuf,
}

impl SledTable {
    /// Opens the table in `folder` or makes an empty one, runs `work`, and closes it.
    pub(super) fn with<T>(
        folder: &Path,
        work: impl FnOnce(&Self) -> Result<T, TableError>,
    ) -> Result<T, TableError> {
        // A panic must not drop sled's handles: they would write, and a second panic would end the
        // process.
        let table = ManuallyDrop::new(Self::open(folder)?);
        let result = work(&table);
        drop(ManuallyDrop::into_inner(table));
        free_garbage();
        result
    }

    /// Opens the table. It waits for the lock, because sled's threads release the lock only some
    /// time after a table is dropped.
    fn open(folder: &Path) -> Result<Self, TableError> {
        let mut looks = 0..LOCK_LOOKS;
        let db = loop {
            let config = sled::Config::new()
                .path(folder)
                .cache_capacity(CACHE_BYTES)
                .flush_every_ms(None);
            match config.open() {
                Err(error) if is_lock(&error) => match looks.next() {
                    Some(_) => thread::sleep(LOCK_LOOK),
                    None => return Err(TableError::InUse),
                },
                opened => break opened?,
            }
        };
        Ok(Self {
            db,
            folder: folder.to_path_buf(),
        })
    }

    pub(super) fn head(&self) -> Result<StateCacheHead, TableError> {
        let head = self.db.get(HEAD_KEY)?;
        StateCacheHead::decode(&head.ok_or(TableError::NoHead)?)
    }

    /// Reads the head, and fails unless it describes the chain `held`.
    pub(super) fn head_of(&self, held: &StoredChain) -> Result<StateCacheHead, TableError> {
        let head = self.head()?;
        let is_same = head.stored_chain() == *held;
        is_same.then_some(head).ok_or(TableError::OtherHead)
    }

    /// Reads the changed rows in `chunks`, which belong to a state of `format`.
    pub(super) fn changed(
        &self,
        chunks: Range<u64>,
        format: Format,
        steps: &Steps,
    ) -> Result<ChangedRows, TableError> {
        let mut changed = ChangedRows::new(format);
        let mut found = self.db.range(chunk_key(chunks.start)..);
        let mut read = 0;
        // Loop over the chunk numbers, not over sled's iterator, which may run in a circle in a
        // damaged table.
        for number in chunks {
            let missing = TableError::MissingChunk(number);
            let (key, chunk) = found.next().transpose()?.ok_or(missing)?;
            if *key != chunk_key(number) {
                return Err(TableError::MissingChunk(number));
            }
            let added = changed.add(&chunk);
            added.map_err(|source| TableError::Chunk { number, source })?;
            read += 1;
            if read % READ_CHUNKS == 0 {
                steps.step()?;
            }
        }
        Ok(changed)
    }

    /// Writes the rows of `changes` as new chunks that follow `chunks`, and writes the head in the
    /// last batch. Everything is durable when this returns. If it is interrupted, the previous head
    /// stays valid.
    pub(super) fn write(
        &self,
        changes: &Changes,
        head: &HeadBytes,
        chunks: Range<u64>,
        steps: &Steps,
    ) -> Result<ChunksWritten, TableError> {
        let mut writer = ChunkWriter {
            table: self,
            steps,
            batch: Batch::default(),
            batched: 0,
            written: ChunksWritten { chunks, bytes: 0 },
        };
        let mut packer = Packer::default();
        for change in changes.rows() {
            if let Some(chunk) = packer.add(&change)? {
                writer.put(chunk)?;
            }
        }
        if let Some(chunk) = packer.finish() {
            writer.put(chunk)?;
        }
        writer.finish(head)
    }

    /// Writes a stray chunk, which the table's head does not include.
    #[cfg(test)]
    pub(super) fn put_chunk(&self, number: u64, chunk: &[u8]) {
        self.db.insert(chunk_key(number), chunk).unwrap();
    }

    /// Makes all writes durable. sled's own flush only hands the data to the device, and does not
    /// wait until it is safely stored. sled also never syncs blob files, so the table must have
    /// none.
    fn sync(&self) -> Result<(), TableError> {
        self.db.flush()?;
        let db = folder::db_file(&self.folder);
        File::open(&db)
            .and_then(|file| file.sync_data())
            .map_err(|source| TableError::Io { path: db, source })?;
        if folder::has_blobs(&self.folder)? {
            return Err(TableError::Blobs);
        }
        Ok(())
    }
}

/// The key of a chunk. The number is big-endian, so that chunks are read in the order in which they
/// were written.
fn chunk_key(number: u64) -> [u8; 9] {
    let [a, b, c, d, e, f, g, h] = number.to_be_bytes();
    [1, a, b, c, d, e, f, g, h]
}

/// Frees the memory of the values that a batch has replaced. sled frees a little with every
/// operation, but counts a whole batch as one operation. Without this call, memory grows by
/// gigabytes in a hundred saves.
fn free_garbage() {
    for _ in 0..GARBAGE_ROUNDS {
        sled::pin().flush();
    }
}

/// Whether the error means that the folder is open elsewhere. sled has no error variant for that.
fn is_lock(error: &sled::Error) -> bool {
    matches!(error, sled::Error::Io(error) if error.to_string().starts_with(LOCK_MESSAGE))
}

/// What was written.
#[derive(Debug)]
pub(super) struct ChunksWritten {
    /// The numbers of all chunks.
    pub(super) chunks: Range<u64>,
    /// The size of the newly written chunks, in bytes.
    pub(super) bytes: u64,
}

struct ChunkWriter<'a> {
    table: &'a SledTable,
    steps: &'a Steps,
    batch: Batch,
    batched: usize,
    written: ChunksWritten,
}

impl ChunkWriter<'_> {
    /// Adds a chunk to the batch. A full batch is applied only when the next chunk arrives, so that
    /// the head can be written with the last batch.
    fn put(&mut self, chunk: Vec<u8>) -> Result<(), TableError> {
        if self.batched == BATCH_CHUNKS {
            self.apply()?;
            self.steps.step()?;
        }
        self.batched += 1;
        self.written.bytes += chunk.len() as u64;
        let number = self.written.chunks.end;
        self.written.chunks.end = number.checked_add(1).ok_or(TableError::ChunkNumbers)?;
        self.batch.insert(&chunk_key(number), chunk);
        Ok(())
    }

    fn apply(&mut self) -> Result<(), TableError> {
        self.batched = 0;
        self.table.db.apply_batch(std::mem::take(&mut self.batch))?;
        free_garbage();
        Ok(())
    }

    fn finish(mut self, head: &HeadBytes) -> Result<ChunksWritten, TableError> {
        let head = head.with_chunks(&self.written.chunks);
        self.batch.insert(&HEAD_KEY, head);
        self.apply()?;
        self.table.sync()?;
        Ok(self.written)
    }
}
