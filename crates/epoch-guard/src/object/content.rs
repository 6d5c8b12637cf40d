//! An object's bytes on their way to or from a store.

use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::sync::Arc;

use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt as _, TryStreamExt as _};
use tokio::sync::mpsc;

use super::error::{ObjectError, ObjectResult};
use super::progress::Progress;

/// The size of a chunk. Hashing a chunk of this size blocks other tasks for about a millisecond.
pub(super) const CHUNK_BYTES: usize = 1 << 20;
/// How many chunks a reader's thread reads ahead.
const CHUNKS_AHEAD: usize = 4;

/// The bytes of an object. They are read once, and never held in memory as a whole.
pub struct Content {
    chunks: BoxStream<'static, ObjectResult<Bytes>>,
    rest: Bytes,
    hash: Context,
    size: u64,
    pub(super) size_hint: u64,
    pub(super) progress: Option<Arc<Progress>>,
}

impl Content {
    pub(super) fn new(chunks: impl Stream<Item = ObjectResult<Bytes>> + Send + 'static) -> Self {
        Self {
            chunks: chunks.fuse().boxed(),
            rest: Bytes::new(),
            hash: Context::new(&SHA256),
            size: 0,
            size_hint: 0,
            progress: None,
        }
    }

    /// Bytes in memory.
    pub fn from_bytes(bytes: impl Into<Bytes>) -> Self {
        Self::new(stream::iter([Ok(bytes.into())]))
    }

    /// Reads the content from a stream of chunks of any size. If the stream yields an error,
    /// nothing is stored.
    pub fn from_stream(chunks: impl Stream<Item = io::Result<Bytes>> + Send + 'static) -> Self {
        Self::new(chunks.map_err(ObjectError::Content))
    }

    /// Reads the content from a file or pipe, from its current position to its end. A separate
    /// thread does the reading.
    #[must_use]
    pub fn from_file(file: File) -> Self {
        let size_hint = file.metadata().map_or(0, |metadata| metadata.len());
        let (sender, mut chunks) = mpsc::channel(CHUNKS_AHEAD);
        let reader = std::thread::Builder::new().spawn(move || {
            loop {
                let mut chunk = Vec::with_capacity(CHUNK_BYTES);
                let read = (&file).take(CHUNK_BYTES as u64).read_to_end(&mut chunk);
                let is_last = !matches!(read, Ok(CHUNK_BYTES));
                if sender.blocking_send(read.map(|_| chunk.into())).is_err() || is_last {
                    break;
                }
            }
        });
        let chunks = stream::poll_fn(move |context| chunks.poll_recv(context));
        let chunks = stream::iter(reader.err().map(Err)).chain(chunks);
        Self::from_stream(chunks).with_size_hint(size_hint)
    }

    /// Sets the expected length. Without this hint, an upload to S3 is limited to 78 GiB.
    #[must_use]
    pub fn with_size_hint(self, size_hint: u64) -> Self {
        Self { size_hint, ..self }
    }

    /// The next chunk, which is never empty.
    pub(super) async fn next(&mut self) -> ObjectResult<Option<Bytes>> {
        // Yield, because the task that renews the lease may run on this thread.
        tokio::task::yield_now().await;
        if self.progress.as_deref().is_some_and(Progress::is_stopped) {
            return Err(ObjectError::Content(io::ErrorKind::Interrupted.into()));
        }
        while self.rest.is_empty() {
            match self.chunks.try_next().await? {
                Some(chunk) => self.rest = chunk,
                None => return Ok(None),
            }
        }
        let chunk = self.rest.split_to(self.rest.len().min(CHUNK_BYTES));
        self.hash.update(&chunk);
        self.size += chunk.len() as u64;
        if let Some(progress) = &self.progress {
            progress.report(chunk.len() as u64);
        }
        Ok(Some(chunk))
    }

    /// The length and the SHA-256 of what has been read.
    pub(super) fn measured(&self) -> (u64, [u8; 32]) {
        let mut sha256 = [0; 32];
        sha256.copy_from_slice(self.hash.clone().finish().as_ref());
        (self.size, sha256)
    }
}

impl fmt::Debug for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Content").finish_non_exhaustive()
    }
}
