//! Writing a snapshot.

use std::cell::RefCell;
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::sync::Arc;

use epochd_machine::{State, StateHeader};
use sha2::{Digest, Sha256};

use super::error::WriteSnapshotError;
use super::temp_file::TempFile;
use super::{SnapshotFile, SnapshotMeta, header};
use crate::fs::FileSystem;

/// The compression level. It is fast, and makes rows 5 to 10 times smaller; higher levels cost more
/// CPU time than they save in disk time.
const ZSTD_LEVEL: i32 = 1;
/// The size of the buffer in front of the compressor. Rows are small, so buffering saves a call
/// into the compressor for each.
const BUFFER_BYTES: usize = 64 << 10;
/// Bytes of rows between two calls of `pace`: about 2 ms of work.
const PACE_BYTES: u64 = 256 << 10;

/// A snapshot that was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    /// The file's path, and which state it holds.
    pub file: SnapshotFile,
    /// The uncompressed size of the snapshot's rows, in bytes. Comparing the log's growth with it
    /// shows when the next snapshot is due.
    pub plain_bytes: u64,
}

/// Writes a snapshot of `state`. Once this returns, all of it is on the disk under its final name.
/// `folder` is created if missing.
///
/// `pace` is called after about every 256 KiB of rows, and after each sync, which comes once per
/// MiB of the file. A caller that sleeps in `pace` leaves the CPU and the disk to the log.
///
/// # Errors
/// Fails if the opaque part is too long, or if the disk fails. No file is left behind.
pub fn write(
    fs: &Arc<dyn FileSystem>,
    folder: &Path,
    state: &State,
    meta: &SnapshotMeta,
    pace: &mut dyn FnMut(),
) -> Result<Written, WriteSnapshotError> {
    let header = header::encode(meta, state.format());
    let header = header.ok_or(WriteSnapshotError::MetaTooLarge(meta.opaque.len()))?;
    // Share `pace`, because both the row writer and the file writer call it.
    let pace = RefCell::new(pace);
    let pace = || (pace.borrow_mut())();
    let written = TempFile::create(Arc::clone(fs), folder).and_then(|temp| {
        let mut hashed = Hashed {
            temp,
            hasher: Sha256::new(),
            pace: &pace,
        };
        hashed.write_all(&header)?;
        let compressed = zstd::Encoder::new(hashed, ZSTD_LEVEL)?;
        let mut out = BufWriter::with_capacity(BUFFER_BYTES, compressed);
        let plain_bytes = write_rows(&mut out, state, &pace)?;
        let compressed = out.into_inner().map_err(io::IntoInnerError::into_error)?;
        let Hashed {
            mut temp, hasher, ..
        } = compressed.finish()?;
        temp.append(&hasher.finalize())?;
        let file = temp.keep(folder, meta)?;
        Ok(Written { file, plain_bytes })
    });
    written.map_err(|source| WriteSnapshotError::Io {
        folder: folder.to_path_buf(),
        source,
    })
}

/// Writes the header and the rows, each preceded by its length. Returns their total size in bytes,
/// not counting the length fields.
fn write_rows(out: &mut impl Write, state: &State, pace: &dyn Fn()) -> io::Result<u64> {
    let mut bytes = 0;
    for row in std::iter::once(StateHeader::encode(state)).chain(state.stored_rows()) {
        let length = u32::try_from(row.len()).map_err(io::Error::other)?;
        out.write_all(&length.to_le_bytes())?;
        out.write_all(&row)?;
        bytes += u64::from(length);
        if bytes % PACE_BYTES < length.into() {
            pace();
        }
    }
    Ok(bytes)
}

/// Hashes what passes through on its way into the file.
struct Hashed<'a> {
    temp: TempFile,
    hasher: Sha256,
    pace: &'a dyn Fn(),
}

impl Write for Hashed<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.hasher.update(bytes);
        if self.temp.append(bytes)? {
            (self.pace)();
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
