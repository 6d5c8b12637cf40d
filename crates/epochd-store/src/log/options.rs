//! A log's settings and their bounds.

use std::ops::RangeInclusive;

use super::OpenError;

const CACHE_BYTES: RangeInclusive<u64> = 0..=1 << 30;

/// A log's settings. They may change from one opening to the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogOptions {
    /// The size at which the log begins a new segment, within
    /// [`SEGMENT_BYTES`](Self::SEGMENT_BYTES). Disk space is freed a segment at a time.
    pub segment_bytes_max: u64,
    /// Bytes of the latest entries to keep in memory; 0 to 1 GiB.
    pub cache_bytes_max: u64,
}

impl Default for LogOptions {
    /// Segments of 64 MiB, and a cache of 2 MiB. The cache holds one second of a busy log's
    /// entries, which serves followers that lag a little.
    fn default() -> Self {
        Self {
            segment_bytes_max: 64 << 20,
            cache_bytes_max: 2 << 20,
        }
    }
}

impl LogOptions {
    /// Bounds of a segment's size. Offsets in a segment must fit into 32 bits.
    pub const SEGMENT_BYTES: RangeInclusive<u64> = 4 << 10..=1 << 30;

    pub(super) fn check(&self) -> Result<(), OpenError> {
        let check = |name, value, range: RangeInclusive<u64>| {
            let is_valid = range.contains(&value);
            is_valid.ok_or(OpenError::Option { name, value, range })
        };
        check(
            "segment_bytes_max",
            self.segment_bytes_max,
            Self::SEGMENT_BYTES,
        )?;
        check("cache_bytes_max", self.cache_bytes_max, CACHE_BYTES)
    }
}
