//! A compressed block, with what a search needs in order to skip it.

use std::cell::RefCell;
use std::ops::Range;

use bytes::Bytes;
use epochd_history::{Block, Leaf, Query, start_ms};
use serde::{Deserialize, Serialize};
use zstd::bulk::Compressor;

use super::filter::{Filter, keys_of};

/// The size limit of an uncompressed block. A block of the longest possible leaves fits.
const BLOCK_BYTES_MAX: usize = 1 << 20;
/// The most bytes that one block takes in a segment's index, not counting its filter.
const INDEX_BYTES_MAX: usize = 80;

/// What a block or a segment covers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Span {
    pub(super) numbers: Range<u64>,
    pub(super) first_ms: u64,
    pub(super) last_ms: u64,
    /// The lowest and highest epoch of the grants that end in this span. If none does, the lowest
    /// is above the highest.
    lowest_epoch: u64,
    highest_epoch: u64,
}

impl Span {
    /// The span of consecutive blocks; `None` if there are no blocks.
    pub(super) fn of(blocks: &[Packed]) -> Option<Self> {
        let first = &blocks.first()?.span;
        let last = &blocks.last()?.span;
        Some(Self {
            numbers: first.numbers.start..last.numbers.end,
            first_ms: first.first_ms,
            last_ms: last.last_ms,
            lowest_epoch: blocks.iter().map(|packed| packed.span.lowest_epoch).min()?,
            highest_epoch: blocks
                .iter()
                .map(|packed| packed.span.highest_epoch)
                .max()?,
        })
    }

    /// Whether a grant that matches the query may end in this span. False means that none does.
    pub(super) fn may_have(&self, query: &Query) -> bool {
        let epochs = self.lowest_epoch..=self.highest_epoch;
        !epochs.is_empty()
            && query.epoch.is_none_or(|epoch| epochs.contains(&epoch))
            && self.last_ms >= *query.period_ms.start()
            && start_ms(self.lowest_epoch, self.first_ms) <= *query.period_ms.end()
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Packed {
    pub(super) span: Span,
    pub(super) filter: Filter,
    /// The length and the CRC-32C of `data`.
    pub(super) length: usize,
    pub(super) checksum: u32,
    /// The compressed block. It is empty if this value was read from a file's index.
    #[serde(skip)]
    pub(super) data: Bytes,
}

impl Packed {
    /// Compresses a block. Returns `None` for an empty block.
    pub(super) fn new(block: &Block) -> Option<Self> {
        let mut span = Span {
            numbers: block.numbers(),
            first_ms: first_ms(block)?,
            last_ms: 0,
            lowest_epoch: u64::MAX,
            highest_epoch: 0,
        };
        let mut keys = Vec::new();
        for (_, leaf) in block.leaves() {
            span.last_ms = leaf.time_ms();
            if let Leaf::Ended(ended) = leaf {
                span.lowest_epoch = span.lowest_epoch.min(ended.grant.epoch);
                span.highest_epoch = span.highest_epoch.max(ended.grant.epoch);
                keys.extend(keys_of(&ended.grant));
            }
        }
        let data = compress(block);
        Some(Self {
            span,
            filter: Filter::new(keys),
            length: data.len(),
            checksum: crc32c::crc32c(&data),
            data,
        })
    }

    /// An upper bound on the bytes that this block takes in a file.
    pub(super) fn bytes(&self) -> u64 {
        (self.length + self.filter.bytes() + INDEX_BYTES_MAX) as u64
    }
}

pub(super) fn first_ms(block: &Block) -> Option<u64> {
    block.leaves().next().map(|(_, leaf)| leaf.time_ms())
}

pub(super) fn compress(block: &Block) -> Bytes {
    thread_local! {
        static FASTEST: RefCell<Compressor<'static>> = Compressor::new(1).unwrap_or_default().into();
    }
    // Compression fails only if memory runs out. The block is then empty, and reads as damaged.
    let data = FASTEST.with_borrow_mut(|compressor| compressor.compress(&block.encode()));
    // Copy the result, because its vector has the capacity of the uncompressed block.
    Bytes::copy_from_slice(&data.unwrap_or_default())
}

pub(super) fn decompress(data: &[u8]) -> Option<Block> {
    let size = zstd::zstd_safe::get_frame_content_size(data).ok()??;
    let size = usize::try_from(size).ok()?.min(BLOCK_BYTES_MAX);
    Block::decode(&zstd::bulk::decompress(data, size).ok()?)
}
