//! Reading a backup that may come through a pipe.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use epochd_machine::State;

use super::body::HashedReader;
use super::read::load_body;
use super::{CHUNK_BYTES, DamageKind, SnapshotMeta};

/// A backup of which every byte was checked.
#[derive(Debug)]
pub struct Backup {
    /// The state that the backup holds.
    pub state: State,
    /// The log position of that state.
    pub meta: SnapshotMeta,
    /// The backup's size in bytes.
    pub bytes: u64,
}

impl Backup {
    /// Reads what a command line names: a file, a named pipe, or `-` for standard input.
    ///
    /// # Errors
    /// Fails like [`Backup::read`], or if the file cannot be opened, or if standard input is a
    /// terminal.
    pub fn named(name: &Path) -> Result<Self, DamageKind> {
        if name != Path::new("-") {
            Self::read(File::open(name)?)
        } else if io::stdin().is_terminal() {
            Err(io::Error::other("standard input is a terminal").into())
        } else {
            Self::read(io::stdin())
        }
    }

    /// Reads `source` to its end.
    ///
    /// # Errors
    /// Fails if the backup is damaged or cut short, or if its rows do not form a consistent state.
    pub fn read(mut source: impl Read + Send + 'static) -> Result<Self, DamageKind> {
        let bytes = Arc::new(AtomicU64::default());
        let counted = Arc::clone(&bytes);
        let chunks = std::iter::from_fn(move || {
            let mut chunk = Vec::new();
            let mut part = source.by_ref().take(CHUNK_BYTES as u64);
            let read = part.read_to_end(&mut chunk);
            counted.fetch_add(chunk.len() as u64, Relaxed);
            read.map(|count| (count > 0).then(|| chunk.into()))
                .transpose()
        });
        let (state, meta) = load_body(HashedReader::new(chunks))?;
        let bytes = bytes.load(Relaxed);
        Ok(Self { state, meta, bytes })
    }
}
