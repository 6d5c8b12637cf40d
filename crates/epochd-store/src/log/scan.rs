//! Reads all segments in order and rebuilds the index, or reports what is wrong and where. Changes
//! nothing on disk.

use std::path::Path;

use bytes::Bytes;

use super::error::DiskContext as _;
use super::format::FrameKind;
use super::index::EntryIndex;
use super::mark::{MARK_NAME, SyncedMark};
use super::record::{LogRecord, SegmentHead, decode_records};
use super::segment::{ActiveSegment, SegmentFile, segment_number, segment_path};
use super::segment_reader::SegmentReader;
use super::{LogReport, OpenError, SegmentReport, TornTail};
use crate::durable_file::TEMP_SUFFIX;
use crate::fs::FileSystem;

/// The contents of a log folder: the input of both opening and [`super::inspect`].
pub(super) struct LogScan {
    /// The report, still without the first index, the last index and the purge point. Those are in
    /// `index`.
    pub(super) report: LogReport,
    pub(super) index: EntryIndex,
    /// The last segment read so far.
    pub(super) last: Option<ScannedSegment>,
}

pub(super) struct ScannedSegment {
    /// The segment, open for reading only.
    pub(super) segment: ActiveSegment,
    pub(super) last_frame_offset: u64,
}

/// Says what the scan expected, in cases where it found an intact frame that does not fit the
/// earlier frames.
#[derive(Debug, thiserror::Error)]
enum Expected {
    #[error("the head of segment {segment}")]
    Head { segment: u64 },
    #[error("a next entry after the purge point")]
    NextAfterPurged,
    #[error("a head with next entry {next}, not {found}")]
    HeadWithNext { next: u64, found: u64 },
    #[error("a head that restates vote and purge point")]
    RestatingHead,
    #[error("the segment's end")]
    SegmentEnd,
    #[error("a frame of whole records")]
    WholeRecords,
    #[error("entry {next}, not entry {first}")]
    NextEntry { next: u64, first: u64 },
    #[error("a truncation within the log, not from {from}")]
    TruncationWithin { from: u64 },
    #[error("a later purge point than {0}")]
    LaterPurge(u64),
}

impl LogScan {
    pub(super) fn of(
        fs: &dyn FileSystem,
        folder: &Path,
        cache_bytes_max: u64,
    ) -> Result<Self, OpenError> {
        let names = fs.list(folder).during("list", folder)?;
        let incomplete = names.iter().filter(|name| name.ends_with(TEMP_SUFFIX));
        // The names are sorted and have a fixed width, so the numbers rise.
        let numbers: Vec<u64> = names
            .iter()
            .filter_map(|name| segment_number(name))
            .collect();
        let mut scan = Self {
            report: LogReport {
                incomplete: incomplete.map(|name| folder.join(name)).collect(),
                synced: SyncedMark::read(fs, folder)?,
                ..LogReport::default()
            },
            index: EntryIndex::new(cache_bytes_max),
            last: None,
        };
        let (synced, first) = match (scan.report.synced, numbers.first()) {
            (Some(0) | None, None) => return Ok(scan),
            (Some(1..), None) => return Err(OpenError::Missing(folder.join("log-*"))),
            (None, Some(_)) => return Err(OpenError::Missing(folder.join(MARK_NAME))),
            (Some(synced), Some(first)) => (synced, *first),
        };
        for (number, found) in (first..).zip(&numbers) {
            let path = segment_path(folder, number);
            if *found != number {
                return Err(OpenError::Missing(path));
            }
            let handle = fs.open_to_read(&path).during("open", &path)?;
            let is_last = numbers.last() == Some(found);
            scan.read_segment(number, SegmentFile { path, handle }, is_last)?;
        }
        if let Some(ScannedSegment { segment, .. }) = &scan.last
            && segment.last_frame.number < synced
        {
            return Err(OpenError::Short {
                file: segment.file.path.clone(),
                offset: segment.end,
                last: segment.last_frame.number,
                synced,
            });
        }
        if scan.index.first() > scan.index.after_purged() {
            return Err(OpenError::FirstEntry {
                file: segment_path(folder, first),
                first: scan.index.first(),
                expected: scan.index.after_purged(),
            });
        }
        Ok(scan)
    }

    fn read_segment(
        &mut self,
        number: u64,
        file: SegmentFile,
        is_last: bool,
    ) -> Result<(), OpenError> {
        let mut reader = SegmentReader::new(number, &file)?;
        let head = reader.frame(0)?;
        let (header, payload) = head.map_err(|fault| reader.refuse(0, fault))?;
        if let Some(previous) = self.last.as_ref().map(|last| &last.segment) {
            // If the head's number is too high, the previous segment has lost frames.
            let next = previous.last_frame.number + 1;
            let found = header.link.number;
            if found > next {
                let what =
                    format!("frame {next}, since the next segment begins with frame {found}");
                return Err(OpenError::damaged(&previous.file.path, previous.end, what));
            }
            reader.check_follows(0, &header, previous.last_frame)?;
        }
        self.apply_head(number, header.kind, payload)
            .map_err(|expected| OpenError::damaged(&file.path, 0, expected))?;
        let mut report = SegmentReport {
            number,
            file: file.path.clone(),
            bytes: reader.size,
            first_frame: header.link.number,
            ..SegmentReport::default()
        };
        let mut last_frame = header.link;
        let mut last_frame_offset = 0;
        let mut end = header.frame_bytes() as u64;
        while end < reader.size {
            let (header, payload) = match reader.frame(end)? {
                Ok(frame) => frame,
                Err(fault) => {
                    let offset = end;
                    let bytes = reader.torn_bytes(end, fault, last_frame)?;
                    if bytes > 0 && !is_last {
                        return Err(reader.refuse(offset, fault));
                    }
                    let file = file.path.clone();
                    self.report.torn_tail = (bytes > 0).then_some(TornTail {
                        file,
                        offset,
                        bytes,
                    });
                    break;
                }
            };
            reader.check_follows(end, &header, last_frame)?;
            self.apply_records(&mut report, end, header.kind, payload)
                .map_err(|expected| OpenError::damaged(&file.path, end, expected))?;
            last_frame = header.link;
            last_frame_offset = end;
            end += header.frame_bytes() as u64;
        }
        report.last_frame = last_frame.number;
        report.frames = report.last_frame - report.first_frame + 1;
        self.report.segments.push(report);
        self.index.add_segment(number, file.clone());
        let segment = ActiveSegment {
            number,
            file,
            end,
            has_records: last_frame_offset > 0,
            last_frame,
        };
        self.last = Some(ScannedSegment {
            segment,
            last_frame_offset,
        });
        Ok(())
    }

    fn apply_head(
        &mut self,
        segment: u64,
        kind: FrameKind,
        payload: Bytes,
    ) -> Result<(), Expected> {
        let head = SegmentHead::decode(payload)
            .filter(|head| kind == FrameKind::Head && head.segment == segment)
            .ok_or(Expected::Head { segment })?;
        let next = self.index.next();
        let found = head.next_index;
        if self.last.is_none() {
            self.index.begin_at(found, head.purged);
            self.report.vote = head.vote;
            if found < self.index.after_purged() {
                return Err(Expected::NextAfterPurged);
            }
        } else if found != next {
            return Err(Expected::HeadWithNext { next, found });
        } else if head.vote != self.report.vote || head.purged.as_ref() != self.index.purged() {
            return Err(Expected::RestatingHead);
        }
        self.report.committed = head.committed;
        Ok(())
    }

    fn apply_records(
        &mut self,
        segment: &mut SegmentReport,
        offset: u64,
        kind: FrameKind,
        payload: Bytes,
    ) -> Result<(), Expected> {
        let offset = u32::try_from(offset).ok().ok_or(Expected::SegmentEnd)?;
        let records = decode_records(payload).filter(|_| kind == FrameKind::Records);
        for record in records.ok_or(Expected::WholeRecords)? {
            let after_purged = self.index.after_purged();
            let next = self.index.next();
            match record {
                LogRecord::Vote(vote) => self.report.vote = Some(vote),
                LogRecord::Committed(committed) => self.report.committed = Some(committed),
                LogRecord::Entries { first, entries } => {
                    if first != next || first.checked_add(entries.len() as u64).is_none() {
                        return Err(Expected::NextEntry { next, first });
                    }
                    for ((at, payload), index) in entries.into_iter().zip(first..) {
                        segment.first_index = Some(segment.first_index.unwrap_or(index).min(index));
                        segment.last_index = segment.last_index.max(Some(index));
                        self.index.push(segment.number, offset, at, payload);
                    }
                }
                LogRecord::Truncate { from } => {
                    if !(after_purged..=next).contains(&from) {
                        return Err(Expected::TruncationWithin { from });
                    }
                    self.index.truncate(from);
                }
                LogRecord::Purge(purged) => {
                    if !(after_purged..u64::MAX).contains(&purged.index) {
                        return Err(Expected::LaterPurge(purged.index));
                    }
                    self.index.purge(purged);
                }
            }
        }
        Ok(())
    }
}
