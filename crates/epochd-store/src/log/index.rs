//! The in-memory index of the synced entries, with a cache of the latest ones.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::path::PathBuf;

use bytes::Bytes;

use super::Purged;
use super::segment::SegmentFile;

/// The overhead that each cached entry adds to the cache's size, on top of its payload. Without it,
/// the cache could hold any number of empty entries.
const CACHE_ENTRY_BYTES: u64 = 32;

/// Where an entry is on disk. Keep it at 32 bytes: there is one for each unpurged entry.
#[derive(Clone, Copy, Debug)]
pub(super) struct EntryLocation {
    segment: u64,
    /// A running total of payload bytes, counted from the opening of the log up to and including
    /// this entry.
    total_bytes: u64,
    /// Where the entry's frame begins in the segment.
    pub(super) frame_offset: u32,
    /// Where the entry begins in the frame's payload.
    pub(super) at: u32,
    pub(super) len: u32,
    pub(super) crc: u32,
}

/// Where to get an entry's payload.
pub(super) enum EntrySource {
    Cache(Bytes),
    Disk(EntryLocation, SegmentFile),
}

#[derive(Debug, Default)]
pub(super) struct EntryIndex {
    /// The index of the first entry. If the log is empty, the index that the next entry will get.
    first: u64,
    locations: VecDeque<EntryLocation>,
    purged: Option<Purged>,
    segments: BTreeMap<u64, SegmentFile>,
    /// The value that the running total of payload bytes had before the entry `first`. The total
    /// counts from the opening of the log.
    bytes_before_first: u64,
    /// The payloads of the last `cache.len()` entries.
    cache: VecDeque<Bytes>,
    cache_bytes: u64,
    cache_bytes_max: u64,
}

impl EntryIndex {
    pub(super) fn new(cache_bytes_max: u64) -> Self {
        Self {
            cache_bytes_max,
            ..Self::default()
        }
    }

    pub(super) fn first(&self) -> u64 {
        self.first
    }

    /// The index of the next entry. It cannot overflow, because indices stay below `u64::MAX`.
    pub(super) fn next(&self) -> u64 {
        self.first.saturating_add(self.locations.len() as u64)
    }

    pub(super) fn purged(&self) -> Option<&Purged> {
        self.purged.as_ref()
    }

    /// The index after the purge point.
    pub(super) fn after_purged(&self) -> u64 {
        let purged = self.purged();
        purged.map_or(0, |purged| purged.index.saturating_add(1))
    }

    /// Sets the first log index and the purge point. Call it only while there are no entries.
    pub(super) fn begin_at(&mut self, next_index: u64, purged: Option<Purged>) {
        self.first = next_index;
        self.purged = purged;
    }

    pub(super) fn add_segment(&mut self, number: u64, segment: SegmentFile) {
        self.segments.insert(number, segment);
    }

    pub(super) fn remove_segment(&mut self, number: u64) -> Option<SegmentFile> {
        self.segments.remove(&number)
    }

    /// The lowest segment, if it can be removed: it holds no unpurged entry, and is not the
    /// `active` segment.
    pub(super) fn unused_segment(&self, active: u64) -> Option<(u64, PathBuf)> {
        let needed = self.locations.front().map_or(active, |entry| entry.segment);
        let (number, segment) = self.segments.first_key_value()?;
        (*number < needed).then(|| (*number, segment.path.clone()))
    }

    pub(super) fn push(&mut self, segment: u64, frame_offset: u32, at: u32, payload: Bytes) {
        self.locations.push_back(EntryLocation {
            segment,
            total_bytes: self.bytes_before(u64::MAX) + payload.len() as u64,
            frame_offset,
            at,
            // Entries are at most `ENTRY_BYTES_MAX` long.
            len: u32::try_from(payload.len()).unwrap_or(u32::MAX),
            crc: crc32c::crc32c(&payload),
        });
        self.cache_bytes += cache_cost(&payload);
        self.cache.push_back(payload);
        self.trim_cache();
    }

    /// Removes entry `from` and all later ones.
    pub(super) fn truncate(&mut self, from: u64) {
        // `from` can be below `first` only while a scan replays the log. That happens if a later
        // purge has removed the segment with the entries from `from` to `first`.
        self.first = self.first.min(from);
        while self.next() > from {
            self.locations.pop_back();
            self.cache_bytes -= self.cache.pop_back().as_ref().map_or(0, cache_cost);
        }
    }

    /// Removes all entries up to and including `purged.index`.
    pub(super) fn purge(&mut self, purged: Purged) {
        self.purged = Some(purged);
        let first = self.first.max(self.after_purged());
        self.bytes_before_first = self.bytes_before(first);
        self.locations.drain(..self.count_below(first));
        self.first = first;
        self.trim_cache();
    }

    /// Evicts the oldest payloads while the cache is too large or holds removed entries.
    fn trim_cache(&mut self) {
        while self.cache_bytes > self.cache_bytes_max || self.cache.len() > self.locations.len() {
            self.cache_bytes -= self.cache.pop_front().as_ref().map_or(0, cache_cost);
        }
    }

    /// How many of the log's entries have an index below `index`.
    fn count_below(&self, index: u64) -> usize {
        let count = usize::try_from(index.saturating_sub(self.first)).unwrap_or(usize::MAX);
        count.min(self.locations.len())
    }

    /// Returns the total payload bytes of the entries below `index`. The total counts from the
    /// opening of the log.
    pub(super) fn bytes_before(&self, index: u64) -> u64 {
        let last = self.count_below(index).checked_sub(1);
        last.map_or(self.bytes_before_first, |at| self.locations[at].total_bytes)
    }

    /// Finds the entries of `range` that the log has. It returns as many as fit into `bytes_max`
    /// bytes, but at least one.
    pub(super) fn find(&self, range: Range<u64>, bytes_max: u64) -> Vec<(u64, EntrySource)> {
        let uncached = self.locations.len() - self.cache.len();
        let mut found = Vec::new();
        let mut bytes = 0;
        for at in self.count_below(range.start)..self.count_below(range.end) {
            let location = self.locations[at];
            bytes += u64::from(location.len);
            if bytes > bytes_max && !found.is_empty() {
                break;
            }
            let cached = at.checked_sub(uncached).and_then(|at| self.cache.get(at));
            let source = match (cached, self.segments.get(&location.segment)) {
                (Some(payload), _) => EntrySource::Cache(payload.clone()),
                (None, Some(segment)) => EntrySource::Disk(location, segment.clone()),
                (None, None) => break,
            };
            found.push((self.first + at as u64, source));
        }
        found
    }
}

fn cache_cost(payload: &Bytes) -> u64 {
    payload.len() as u64 + CACHE_ENTRY_BYTES
}
