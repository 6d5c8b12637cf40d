//! Reads a snapshot's file in chunks, for sending or loading the snapshot.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::SnapshotFile;
use crate::fs::{File, FileSystem, read_exact_at};

/// Bytes in each chunk but the last.
pub const CHUNK_BYTES: usize = 256 << 10;

/// The bytes of one snapshot, in order. Reading continues even if the file is removed meanwhile.
#[derive(Debug)]
pub struct Chunks {
    file: Arc<dyn File>,
    offset: u64,
    length: u64,
}

/// Opens a snapshot for sending. The bytes are not checked here, because the receiver checks them.
///
/// # Errors
/// Returns any I/O error from the disk.
pub fn chunks(fs: &dyn FileSystem, file: &SnapshotFile) -> io::Result<Chunks> {
    Chunks::of_file(fs.open_to_read(&file.path)?)
}

impl Chunks {
    pub(super) fn of_file(file: Arc<dyn File>) -> io::Result<Self> {
        let length = file.size()?;
        Ok(Self {
            file,
            offset: 0,
            length,
        })
    }

    /// The file's size, including the bytes that were already read.
    #[must_use]
    pub fn total_bytes(&self) -> u64 {
        self.length
    }

    /// Continues at `offset`, or at the end if the file is shorter.
    pub fn seek(&mut self, offset: u64) {
        self.offset = offset.min(self.length);
    }

    fn read(&mut self) -> io::Result<Bytes> {
        let rest = usize::try_from(self.length - self.offset).unwrap_or(usize::MAX);
        let mut bytes = vec![0; rest.min(CHUNK_BYTES)];
        read_exact_at(self.file.as_ref(), &mut bytes, self.offset)?;
        self.offset += bytes.len() as u64;
        Ok(bytes.into())
    }
}

impl Iterator for Chunks {
    type Item = io::Result<Bytes>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.offset == self.length {
            return None;
        }
        let read = self.read();
        if read.is_err() {
            // Stop after a read error, because continuing would leave a gap in the bytes.
            self.offset = self.length;
        }
        Some(read)
    }
}
