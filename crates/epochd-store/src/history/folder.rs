//! The segments of a history, and adding to them.

mod pruning;
mod recovery;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use epoch_core::Incarnation;
use epochd_history::Block;

use super::packed::{Packed, first_ms};
use super::segment::{self, Segment, SegmentError, SegmentName, bytes_of};
use super::{Bounds, Report, View};
use crate::durable_file::temp_path;
use crate::{FileSystem, write_durably};

/// A segment is closed at this size, or at a sixteenth of the history's size limit if that is less.
const SEGMENT_BYTES_MAX: u64 = 2 << 20;
/// The time that one segment may span is the history's age limit divided by this number.
const SEGMENTS_PER_AGE: u64 = 30;
/// A flush closes the open segment only if the segment has at least this many bytes, so that
/// frequent flushes do not create many files.
const FLUSHED_BYTES_MIN: u64 = 256 << 10;
/// While the disk refuses writes, the open segment keeps growing in memory. At this size it is
/// dropped.
const UNWRITTEN_BYTES_MAX: u64 = 8 << 20;
/// The last damaged segment is kept under this name, for inspection.
const DAMAGED: &str = "damaged";

#[derive(Debug)]
pub(super) struct Folder {
    fs: Arc<dyn FileSystem>,
    path: PathBuf,
    incarnation: Incarnation,
    bounds: Bounds,
    is_recovered: bool,
    /// The closed segments, keyed by the number of their first leaf.
    closed: BTreeMap<u64, Arc<Segment>>,
    /// The open segment: these blocks, and then `tail`.
    open: Vec<Packed>,
    tail: Block,
    /// Whether the open segment has leaves that its file lacks.
    is_dirty: bool,
    /// Whether the open segment has a file yet.
    has_file: bool,
    /// How far the history was pruned: the next leaf's number, and the last pruned leaf's time.
    /// Pruned leaves are not fetched again.
    pruned: Option<(u64, u64)>,
    /// The value of `pruned` that is stored on disk.
    pruned_on_disk: Option<(u64, u64)>,
    /// Leaves from before this time are past the age limit.
    cutoff_ms: u64,
    /// The size limit that applies while the disk is low on space.
    frozen_bytes: Option<u64>,
    is_full: bool,
    failure: Option<String>,
    /// Descriptions of damage, keyed by the number of the damaged segment's first leaf.
    damage: BTreeMap<u64, String>,
}

impl Folder {
    pub(super) fn new(
        fs: Arc<dyn FileSystem>,
        path: PathBuf,
        incarnation: Incarnation,
        bounds: Bounds,
    ) -> Self {
        Self {
            fs,
            path,
            incarnation,
            bounds,
            is_recovered: false,
            closed: BTreeMap::new(),
            open: Vec::new(),
            tail: Block::default(),
            is_dirty: false,
            has_file: false,
            pruned: None,
            pruned_on_disk: None,
            cutoff_ms: 0,
            frozen_bytes: None,
            is_full: false,
            failure: None,
            damage: BTreeMap::new(),
        }
    }

    fn name(&self, first: u64) -> SegmentName {
        let path = self.path.join(format!("{}-{first:020}", self.incarnation));
        SegmentName { path, first }
    }

    fn segment(&self, blocks: &[Packed]) -> Option<Segment> {
        Segment::new(self.name(blocks.first()?.span.numbers.start), blocks)
    }

    fn segment_bytes(&self) -> u64 {
        SEGMENT_BYTES_MAX.min(self.bounds.bytes / 16)
    }

    fn is_too_long(&self, first_ms: Option<u64>, last_ms: Option<u64>) -> bool {
        let span_ms = last_ms
            .zip(first_ms)
            .map(|(last, first)| last.saturating_sub(first));
        span_ms > Some(self.bounds.age_ms / SEGMENTS_PER_AGE)
    }

    fn opened_ms(&self) -> Option<u64> {
        self.open
            .first()
            .map(|packed| packed.span.first_ms)
            .or_else(|| first_ms(&self.tail))
    }

    fn open_start(&self) -> u64 {
        self.open
            .first()
            .map_or(self.tail.numbers().start, |packed| {
                packed.span.numbers.start
            })
    }

    fn open_blocks(&self) -> Vec<Packed> {
        self.open
            .iter()
            .cloned()
            .chain(Packed::new(&self.tail))
            .collect()
    }

    fn closed_bytes(&self) -> u64 {
        self.closed.values().map(|segment| segment.bytes).sum()
    }

    pub(super) fn append(&mut self, block: Block) {
        if !std::mem::replace(&mut self.is_recovered, true) {
            self.recover(block.start());
        }
        if block.numbers().start != self.tail.numbers().end {
            self.close();
            self.drop_open();
            self.tail = Block::new(block.start().clone());
        } else if self.failure.is_none() && self.is_too_long(self.opened_ms(), first_ms(&block)) {
            self.close();
        }
        self.is_dirty |= !block.numbers().is_empty();
        if !self.tail.absorb(&block) {
            self.open
                .extend(Packed::new(&std::mem::replace(&mut self.tail, block)));
            let bytes = bytes_of(&self.open);
            if self.failure.is_none() && bytes >= self.segment_bytes() {
                self.close();
            } else if bytes >= UNWRITTEN_BYTES_MAX {
                self.drop_open();
            }
        }
    }

    /// Drops the open segment's blocks when they cannot be written. Any part that an earlier flush
    /// wrote is kept.
    fn drop_open(&mut self) {
        if let Some(segment) = self.segment(&self.open_blocks())
            && let Ok(reader) = segment.name.open(&*self.fs)
        {
            self.add_closed(&reader.blocks);
        }
        self.begin_segment();
    }

    fn begin_segment(&mut self) {
        self.tail = Block::new(self.tail.edge_at(self.tail.numbers().end));
        self.open.clear();
        self.has_file = false;
    }

    fn add_closed(&mut self, blocks: &[Packed]) {
        self.closed.extend(
            self.segment(blocks)
                .map(|segment| (segment.name.first, Arc::new(segment))),
        );
    }

    pub(super) fn flush(&mut self) {
        if bytes_of(&self.open) >= FLUSHED_BYTES_MIN {
            self.close();
        } else if self.is_dirty {
            self.is_dirty = self.write(&self.open_blocks()).is_err();
            self.has_file |= !self.is_dirty;
        }
    }

    /// Writes the open segment. If that succeeds, begins the next one.
    fn close(&mut self) {
        let blocks = self.open_blocks();
        self.is_dirty = self.write(&blocks).is_err();
        if !self.is_dirty {
            self.add_closed(&blocks);
            self.begin_segment();
        }
    }

    fn write(&mut self, blocks: &[Packed]) -> io::Result<()> {
        let Some(Segment { name, bytes, .. }) = self.segment(blocks) else {
            return Ok(());
        };
        self.make_room(bytes);
        let written = (self.fs.create_folder(&self.path))
            .and_then(|()| write_durably(&*self.fs, &name.path, &segment::encode(blocks)?));
        if written.is_err() {
            // Remove the partly written file, which would keep a full disk full.
            drop(self.fs.remove(&temp_path(&name.path)?));
        }
        self.failure = None;
        written.inspect_err(|error| self.fail(&name.path, error))
    }

    fn fail(&mut self, path: &Path, error: &io::Error) {
        self.failure = Some(format!("{}: {error}", path.display()));
    }

    /// Adds fetched blocks, latest first, as far as the history's bounds allow.
    pub(super) fn insert(&mut self, mut blocks: &[Packed]) -> io::Result<()> {
        while let Some(last) = blocks.last().map(|block| &block.span) {
            let fits = |at: &usize| {
                bytes_of(&blocks[*at..]) <= self.segment_bytes()
                    && !self.is_too_long(Some(blocks[*at].span.first_ms), Some(last.last_ms))
            };
            let at = (0..blocks.len()).rev().take_while(fits).last();
            let (earlier, part) = blocks.split_at(at.unwrap_or(blocks.len() - 1));
            let is_oldest = self.closed.range(..last.numbers.start).next().is_none();
            let is_full = !self.has_room(bytes_of(part));
            if is_oldest && (is_full || last.last_ms < self.cutoff_ms) {
                self.pruned = self.pruned.max(Some((last.numbers.end, last.last_ms)));
                self.is_full = is_full;
                break;
            }
            self.write(part)?;
            self.add_closed(part);
            blocks = earlier;
        }
        Ok(())
    }

    /// Removes a file, and returns whether it is gone.
    fn remove(&mut self, path: &Path) -> bool {
        let error = self.fs.remove(path).err();
        let error = error.filter(|error| error.kind() != io::ErrorKind::NotFound);
        error.inspect(|error| self.fail(path, error)).is_none()
    }

    /// Takes a segment out of use, unless it has been pruned.
    pub(super) fn discard(&mut self, error: &SegmentError) {
        if self.closed.remove(&error.name.first).is_some() {
            self.set_aside(error);
        }
    }

    fn set_aside(&mut self, error: &SegmentError) {
        tracing::error!(%error, "a segment of the history is unusable: asking the peers for it");
        if error.is_damage() {
            // Ignore an error: the file may be gone already.
            drop(self.fs.rename(&error.name.path, &self.path.join(DAMAGED)));
        }
        self.damage.insert(error.name.first, error.to_string());
    }

    pub(super) fn view(&mut self) -> View {
        let blocks = self.open_blocks();
        let open = self.segment(&blocks).map(|segment| Segment {
            in_memory: Some(blocks),
            ..segment
        });
        View {
            since_ms: self.report().since_ms,
            fs: Arc::clone(&self.fs),
            segments: self
                .closed
                .values()
                .cloned()
                .chain(open.map(Arc::new))
                .collect(),
            tail: self.tail.clone(),
        }
    }

    pub(super) fn report(&mut self) -> Report {
        let spans = || self.closed.values().map(|segment| &segment.span);
        let floor = self.pruned.map_or(0, |(end, _)| end);
        let ends = [floor]
            .into_iter()
            .chain(spans().map(|span| span.numbers.end));
        let starts = spans()
            .map(|span| span.numbers.start)
            .chain([self.open_start()]);
        let mut lacking: Vec<_> = ends.zip(starts).map(|(end, start)| end..start).collect();
        let missing = lacking[1..]
            .iter()
            .map(|gap| gap.end.saturating_sub(gap.start))
            .sum();
        let after_pruned = self.pruned.filter(|_| lacking[0].is_empty());
        let oldest_ms = spans()
            .next()
            .map(|span| span.first_ms)
            .or(self.opened_ms());
        lacking.retain(|numbers| !numbers.is_empty());
        lacking.reverse();
        self.damage
            .retain(|first, _| lacking.iter().any(|gap| gap.contains(first)));
        Report {
            bytes: self.closed_bytes() + bytes_of(&self.open) + self.tail.bytes() as u64,
            since_ms: after_pruned
                .map(|(_, last_ms)| last_ms.saturating_add(1))
                .or(oldest_ms),
            is_full: self.is_full,
            lacking,
            missing,
            failure: self.failure.clone(),
            damage: self.damage.values().next_back().cloned(),
        }
    }
}
