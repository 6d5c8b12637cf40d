//! What a scan finds in a log folder.

use std::path::PathBuf;

use bytes::Bytes;

use super::Purged;

/// What a log folder holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogReport {
    /// The segments, in order. Empty in a folder without a log.
    pub segments: Vec<SegmentReport>,
    /// Index of the first entry, if there is one.
    pub first_index: Option<u64>,
    /// Index of the last entry, if there is one.
    pub last_index: Option<u64>,
    /// The purge point.
    pub purged: Option<Purged>,
    /// The vote last saved.
    pub vote: Option<Bytes>,
    /// The committed mark last saved.
    pub committed: Option<Bytes>,
    /// The frame number in the file `synced`, if that file exists.
    pub synced: Option<u64>,
    /// A torn write, which opening would zero.
    pub torn_tail: Option<TornTail>,
    /// Files that a crash left incomplete, which opening would remove. Nothing in them was
    /// acknowledged.
    pub incomplete: Vec<PathBuf>,
}

/// One segment of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SegmentReport {
    /// The segment's number.
    pub number: u64,
    /// The segment's file.
    pub file: PathBuf,
    /// The file's size in bytes, including the zeros after its last frame.
    pub bytes: u64,
    /// How many frames the segment has: its head, then one for each flush.
    pub frames: u64,
    /// The number of the segment's first frame, the head.
    pub first_frame: u64,
    /// The number of the segment's last frame.
    pub last_frame: u64,
    /// The lowest index written to the segment, even if that entry is purged or truncated by now.
    pub first_index: Option<u64>,
    /// The highest index written to the segment, even if that entry is purged or truncated by now.
    pub last_index: Option<u64>,
}

/// What a crash left of an unacknowledged write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TornTail {
    /// The last segment's file.
    pub file: PathBuf,
    /// Where the write begins, in bytes.
    pub offset: u64,
    /// The write's length in bytes.
    pub bytes: u64,
}
