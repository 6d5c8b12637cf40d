//! Segment files: their names, creating one, and appending frames to the last one.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::DiskError;
use super::error::DiskContext as _;
use super::format::{FrameKind, FrameLink, NUMBER_MAX, encode_frame, frame_bytes};
use super::record::SegmentHead;
use crate::durable_file::create_durably;
use crate::fs::{File, FileSystem};

const NAME_PREFIX: &str = "log-";
const NAME_DIGITS: usize = 20;

pub(super) fn segment_path(folder: &Path, number: u64) -> PathBuf {
    folder.join(format!("{NAME_PREFIX}{number:0NAME_DIGITS$}"))
}

/// The number in a segment's file name; `None` for any other name.
pub(super) fn segment_number(name: &str) -> Option<u64> {
    let digits = name.strip_prefix(NAME_PREFIX)?;
    let plain = digits.len() == NAME_DIGITS && digits.bytes().all(|byte| byte.is_ascii_digit());
    let number = digits.parse().ok().filter(|_| plain)?;
    (number <= NUMBER_MAX).then_some(number)
}

/// Whether `folder` holds a segment. That is the case if a log was ever opened there.
#[must_use]
pub fn has_log(fs: &dyn FileSystem, folder: &Path) -> bool {
    let names = fs.list(folder).unwrap_or_default();
    names.iter().any(|name| segment_number(name).is_some())
}

/// A segment file. It stays open while its entries may be read.
#[derive(Clone, Debug)]
pub(super) struct SegmentFile {
    pub(super) path: PathBuf,
    pub(super) handle: Arc<dyn File>,
}

/// The last segment, to which frames are appended.
#[derive(Debug)]
pub(super) struct ActiveSegment {
    pub(super) number: u64,
    pub(super) file: SegmentFile,
    /// Where the next frame goes.
    pub(super) end: u64,
    /// Whether any frame follows the head.
    pub(super) has_records: bool,
    /// The last frame, which is synced.
    pub(super) last_frame: FrameLink,
}

impl ActiveSegment {
    /// Creates a segment whose head follows the frame `previous`. The file gets its name only after
    /// its head is on disk, so a segment without a head is always damage, never the result of a
    /// crash.
    pub(super) fn create(
        fs: &dyn FileSystem,
        folder: &Path,
        head: &SegmentHead,
        previous: FrameLink,
    ) -> Result<Self, DiskError> {
        let number = head.segment;
        let path = segment_path(folder, head.segment);
        let (sectors, last_frame) = encode_frame(FrameKind::Head, number, previous, &head.encode());
        let handle = create_durably(fs, &path, &sectors).during("create", &path)?;
        Ok(Self {
            number,
            file: SegmentFile { path, handle },
            end: sectors.len() as u64,
            has_records: false,
            last_frame,
        })
    }

    /// The range that the next frame takes if it has this payload.
    pub(super) fn next_frame(&self, payload: &[u8]) -> Range<u64> {
        self.end..self.end + frame_bytes(payload.len()) as u64
    }

    /// Appends a frame and syncs it.
    pub(super) fn append(&mut self, payload: &[u8]) -> Result<(), DiskError> {
        let SegmentFile { path, handle } = &self.file;
        let (frame, link) = encode_frame(FrameKind::Records, self.number, self.last_frame, payload);
        handle.write_at(&frame, self.end).during("write to", path)?;
        handle.sync_data().during("sync", path)?;
        self.end += frame.len() as u64;
        self.has_records = true;
        self.last_frame = link;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_name_with_twenty_digits_is_a_segment() {
        assert_eq!(segment_number("log-00000000000000000042"), Some(42));
        for digits in ["42", "0000000000000000004x", "+0000000000000000042"] {
            assert_eq!(segment_number(&format!("log-{digits}")), None, "{digits}");
        }
    }
}
