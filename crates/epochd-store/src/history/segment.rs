//! A segment: consecutive blocks in one file, which is only ever replaced whole.
//!
//! | Bytes | Field |
//! | --- | --- |
//! | 8 | `EPOCHHS` and the format, 3 |
//! | 4 | the length of the index, big-endian |
//! | 4 | its CRC-32C, big-endian |
//! | … | the index: a list of [`Packed`], in postcard's wire format |
//! | … | each block, as one zstd frame |

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;

use epochd_history::Block;

use super::packed::{Packed, Span, decompress};
use crate::fs::{File, FileSystem, read_exact_at};

const MAGIC: &[u8] = b"EPOCHHS\x03";
const HEAD_BYTES: usize = 16;
/// The size limit for reading a segment. It is far above any segment that is written.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// A segment cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("{}: {cause}", .name.path.display())]
pub struct SegmentError {
    pub(super) name: SegmentName,
    cause: io::Error,
}

impl SegmentError {
    /// Whether the segment is damaged or missing. False for transient errors, such as a lack of
    /// file descriptors.
    pub(super) fn is_damage(&self) -> bool {
        use ErrorKind::{InvalidData, NotFound, UnexpectedEof};
        matches!(self.cause.kind(), InvalidData | NotFound | UnexpectedEof)
    }
}

#[derive(Debug, Clone)]
pub(super) struct SegmentName {
    pub(super) path: PathBuf,
    /// The number of the segment's first leaf.
    pub(super) first: u64,
}

impl SegmentName {
    fn failed(&self, cause: io::Error) -> SegmentError {
        let name = self.clone();
        SegmentError { name, cause }
    }

    pub(super) fn damaged(&self, why: &str) -> SegmentError {
        self.failed(io::Error::new(ErrorKind::InvalidData, why))
    }

    /// Opens the file, and reads its index.
    pub(super) fn open(&self, fs: &dyn FileSystem) -> Result<Reader, SegmentError> {
        let failed = |cause| self.failed(cause);
        let file = fs.open_to_read(&self.path).map_err(failed)?;
        let size = file.size().map_err(failed)?;
        let mut head = [0; HEAD_BYTES];
        read_exact_at(&*file, &mut head, 0).map_err(failed)?;
        let [length, checksum] = [2, 3].map(|at| u32::from_be_bytes(head.as_chunks().0[at]));
        if !head.starts_with(MAGIC) || u64::from(length) > size || size > FILE_BYTES_MAX {
            return Err(self.damaged("its head is not that of a segment"));
        }
        let mut index = vec![0; length as usize];
        read_exact_at(&*file, &mut index, HEAD_BYTES as u64).map_err(failed)?;
        let blocks: Vec<Packed> = (crc32c::crc32c(&index) == checksum)
            .then(|| postcard::from_bytes_exact(&index).ok())
            .flatten()
            .ok_or_else(|| self.damaged("its index does not match its checksum"))?;
        let mut offset = (HEAD_BYTES + index.len()) as u64;
        let mut next = Some(self.first);
        let offsets: Vec<_> = blocks
            .iter()
            .map(|block| {
                let numbers = &block.span.numbers;
                next = (next == Some(numbers.start) && !numbers.is_empty()).then_some(numbers.end);
                let end = offset.saturating_add(block.length as u64);
                std::mem::replace(&mut offset, end)
            })
            .collect();
        if offset != size || next <= Some(self.first) {
            return Err(self.damaged("its size or its name does not match its index"));
        }
        let name = self.clone();
        let file = Some((file, offsets));
        Ok(Reader { name, blocks, file })
    }
}

#[derive(Debug)]
pub(super) struct Segment {
    pub(super) name: SegmentName,
    pub(super) span: Span,
    pub(super) bytes: u64,
    /// The blocks, if this is the open segment. Other segments are read from their files.
    pub(super) in_memory: Option<Vec<Packed>>,
}

impl Segment {
    pub(super) fn new(name: SegmentName, blocks: &[Packed]) -> Option<Self> {
        Some(Self {
            name,
            span: Span::of(blocks)?,
            bytes: bytes_of(blocks),
            in_memory: None,
        })
    }

    pub(super) fn open(&self, fs: &dyn FileSystem) -> Result<Reader, SegmentError> {
        if let Some(blocks) = self.in_memory.clone() {
            let name = self.name.clone();
            let file = None;
            return Ok(Reader { name, blocks, file });
        }
        let reader = self.name.open(fs)?;
        match Span::of(&reader.blocks).as_ref() == Some(&self.span) {
            true => Ok(reader),
            false => Err(self.name.damaged("it was replaced by another file")),
        }
    }
}

/// The disk space that a file of these blocks takes.
pub(super) fn bytes_of(blocks: &[Packed]) -> u64 {
    blocks
        .iter()
        .map(Packed::bytes)
        .sum::<u64>()
        .next_multiple_of(4_096)
}

pub(super) fn encode(blocks: &[Packed]) -> io::Result<Vec<u8>> {
    let index = postcard::to_vec(blocks).map_err(io::Error::other)?;
    let length = u32::try_from(index.len()).map_err(io::Error::other)?;
    let [length, checksum] = [length, crc32c::crc32c(&index)].map(u32::to_be_bytes);
    let mut parts = vec![MAGIC, &length, &checksum, &index];
    parts.extend(blocks.iter().map(|block| &*block.data));
    Ok(parts.concat())
}

#[derive(Debug)]
pub(super) struct Reader {
    name: SegmentName,
    pub(super) blocks: Vec<Packed>,
    /// The open file, with each block's offset in it.
    file: Option<(Arc<dyn File>, Vec<u64>)>,
}

impl Reader {
    /// Reads the block at position `at` of the index.
    pub(super) fn block(&self, at: usize) -> Result<Block, SegmentError> {
        let packed = &self.blocks[at];
        let Some((file, offsets)) = &self.file else {
            let failed = || self.name.failed(ErrorKind::OutOfMemory.into());
            return decompress(&packed.data).ok_or_else(failed);
        };
        let mut data = vec![0; packed.length];
        read_exact_at(&**file, &mut data, offsets[at]).map_err(|error| self.name.failed(error))?;
        let block = (crc32c::crc32c(&data) == packed.checksum).then(|| decompress(&data));
        let block = block
            .flatten()
            .filter(|block| block.numbers() == packed.span.numbers);
        block.ok_or_else(|| self.name.damaged("a block does not match its checksum"))
    }
}
