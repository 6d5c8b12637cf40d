//! Reading a snapshot, and checking every byte.

use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;
use std::sync::Arc;

use epochd_machine::{Format, Loader, Row, State, StateHeader};

use super::body::HashedReader;
use super::error::{DamageKind, ReadSnapshotError};
use super::header::{self, read_array};
use super::{SnapshotFile, SnapshotMeta, folder};
use crate::fs::{File, FileSystem};

const BUFFER_BYTES: usize = 64 << 10;
/// Largest row that is read, in bytes. It is well above [`epochd_machine::ROW_BYTES_MAX`].
const ROW_BYTES_MAX: u32 = 16 << 10;
/// The largest window that the decompressor accepts, as a power of two in bytes. Compression level
/// 1 uses 2^19.
const ZSTD_WINDOW_LOG_MAX: u32 = 22;

/// Reads the state back.
///
/// # Errors
/// Fails if the file is damaged, or if its rows do not form a consistent state.
pub fn load(
    fs: &dyn FileSystem,
    file: &SnapshotFile,
) -> Result<(State, SnapshotMeta), ReadSnapshotError> {
    named(&file.path, || {
        let loaded = load_body(HashedReader::of_file(fs.open_to_read(&file.path)?)?)?;
        check_name(&file.path, &loaded.1)?;
        Ok(loaded)
    })
}

/// Reads the whole file and checks its hash, without building a state.
///
/// # Errors
/// Fails if any byte differs from what was written.
pub fn verify(fs: &dyn FileSystem, path: &Path) -> Result<SnapshotMeta, ReadSnapshotError> {
    named(path, || {
        let meta = check_hash(fs.open_to_read(path)?)?;
        check_name(path, &meta)?;
        Ok(meta)
    })
}

/// Like [`verify`], but does not check the file's name.
pub(crate) fn check_hash(file: Arc<dyn File>) -> Result<SnapshotMeta, DamageKind> {
    let (mut body, _, meta) = begin(HashedReader::of_file(file)?)?;
    io::copy(&mut body, &mut io::sink())?;
    body.finish()?;
    Ok(meta)
}

fn named<T>(
    path: &Path,
    read: impl FnOnce() -> Result<T, DamageKind>,
) -> Result<T, ReadSnapshotError> {
    read().map_err(|source| ReadSnapshotError {
        path: path.to_path_buf(),
        source,
    })
}

fn check_name(path: &Path, meta: &SnapshotMeta) -> Result<(), DamageKind> {
    let name = folder::file_name(meta.index, meta.term);
    if path.file_name().is_some_and(|found| *found == *name) {
        Ok(())
    } else {
        Err(DamageKind::Name)
    }
}

pub(super) fn load_body(body: HashedReader) -> Result<(State, SnapshotMeta), DamageKind> {
    let mut rows = RowReader::new(body)?;
    let mut loader = Loader::new(rows.head.clone());
    while let Some(row) = rows.next()? {
        loader.add(row)?;
    }
    let state = loader.finish()?;
    let meta = rows.finish()?;
    Ok((state, meta))
}

/// Reads the header. An unknown format is reported as such only if the file's hash matches.
/// Otherwise the file is reported as damaged.
fn begin(mut body: HashedReader) -> Result<(HashedReader, Format, SnapshotMeta), DamageKind> {
    match header::read(&mut body) {
        Ok((format, meta)) => Ok((body, format, meta)),
        Err(unreadable @ DamageKind::Format(_)) => {
            io::copy(&mut body, &mut io::sink())?;
            body.finish()?;
            Err(unreadable)
        }
        Err(damage) => Err(damage),
    }
}

/// The rows of a snapshot file, in their order. They are verified only by
/// [`RowReader::finish`].
pub(crate) struct RowReader {
    meta: SnapshotMeta,
    head: StateHeader,
    left: u64,
    buffer: Vec<u8>,
    reader: BufReader<zstd::Decoder<'static, HashedReader>>,
}

impl RowReader {
    #[cfg(any(test, feature = "state-cache"))]
    pub(crate) fn open(file: Arc<dyn File>) -> Result<Self, DamageKind> {
        Self::new(HashedReader::of_file(file)?)
    }

    fn new(body: HashedReader) -> Result<Self, DamageKind> {
        let (body, format, meta) = begin(body)?;
        let mut reader = zstd::Decoder::with_buffer(body)?.single_frame();
        reader.window_log_max(ZSTD_WINDOW_LOG_MAX)?;
        let mut reader = BufReader::with_capacity(BUFFER_BYTES, reader);
        let mut buffer = Vec::new();
        read_row(&mut reader, &mut buffer)?;
        let head = StateHeader::decode(&buffer, format)
            .map_err(|source| DamageKind::Row { number: 0, source })?;
        Ok(Self {
            meta,
            left: head.rows(),
            head,
            buffer,
            reader,
        })
    }

    /// The next row; `None` after the last row that the header counts.
    pub(crate) fn next(&mut self) -> Result<Option<Row>, DamageKind> {
        let Some(left) = self.left.checked_sub(1) else {
            return Ok(None);
        };
        self.left = left;
        read_row(&mut self.reader, &mut self.buffer)?;
        let row = Row::decode(&self.buffer, self.head.format);
        row.map(Some).map_err(|source| DamageKind::Row {
            number: self.head.rows() - left,
            source,
        })
    }

    /// Checks that nothing follows the last row, and verifies the file's hash. Call it only after
    /// the last row has been read.
    pub(crate) fn finish(mut self) -> Result<SnapshotMeta, DamageKind> {
        if !self.reader.fill_buf()?.is_empty() {
            return Err(DamageKind::Trailing);
        }
        let body = self.reader.into_inner().finish();
        body.finish()?;
        Ok(self.meta)
    }
}

fn read_row(reader: &mut impl Read, row: &mut Vec<u8>) -> Result<(), DamageKind> {
    let length = u32::from_le_bytes(read_array(reader)?);
    match usize::try_from(length) {
        Ok(bytes) if length <= ROW_BYTES_MAX => row.resize(bytes, 0),
        Ok(_) | Err(_) => return Err(DamageKind::RowTooLarge(length)),
    }
    Ok(reader.read_exact(row)?)
}
