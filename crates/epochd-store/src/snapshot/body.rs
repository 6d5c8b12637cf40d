//! Reads the part of a snapshot that precedes its trailing hash, either from a file or as the bytes
//! arrive.

use std::io::{self, BufRead, Read};
use std::sync::Arc;

use bytes::Bytes;
use sha2::{Digest, Sha256};

use super::chunks::Chunks;
use super::error::DamageKind;
use crate::fs::File;

const HASH_BYTES: usize = 32;

/// Reads chunks of any size, and hashes them. The length need not be known: the last bytes received
/// are held back, because they may be the trailing hash.
pub(super) struct HashedReader {
    chunks: Box<dyn Iterator<Item = io::Result<Bytes>> + Send>,
    buffer: Vec<u8>,
    /// How much of the buffer was handed out.
    used: usize,
    /// The hash of the bytes that were removed from the buffer.
    hasher: Sha256,
}

impl HashedReader {
    pub(super) fn new(chunks: impl Iterator<Item = io::Result<Bytes>> + Send + 'static) -> Self {
        Self {
            chunks: Box::new(chunks),
            buffer: Vec::new(),
            used: 0,
            hasher: Sha256::new(),
        }
    }

    pub(super) fn of_file(file: Arc<dyn File>) -> io::Result<Self> {
        Chunks::of_file(file).map(Self::new)
    }

    /// Checks that everything was read, and compares the hash.
    pub(super) fn finish(mut self) -> Result<(), DamageKind> {
        if !self.fill_buf()?.is_empty() {
            Err(DamageKind::Trailing)
        } else if self.hasher.finalize()[..] == self.buffer[..] {
            Ok(())
        } else {
            Err(DamageKind::Hash)
        }
    }

    /// Where the bytes that are held back begin in the buffer.
    fn end(&self) -> usize {
        self.buffer.len().saturating_sub(HASH_BYTES)
    }
}

impl BufRead for HashedReader {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.used == self.end() {
            self.hasher.update(self.buffer.drain(..self.used));
            self.used = 0;
            match self.chunks.next() {
                Some(chunk) => self.buffer.extend_from_slice(&chunk?),
                None => break,
            }
        }
        Ok(self.buffer.get(self.used..self.end()).unwrap_or_default())
    }

    fn consume(&mut self, amount: usize) {
        self.used = self.end().min(self.used + amount);
    }
}

impl Read for HashedReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(out)?;
        self.consume(count);
        Ok(count)
    }
}
