//! A log of several segments, for tests that damage it.

use super::super::mark::MARK_NAME;
use super::*;

/// The sample's entries alternate between these lengths, which gives frames of two sectors and of
/// one.
const SAMPLE_LENS: [usize; 2] = [860, 50];

/// A vote and entries 0 to 13, in at least three segments.
pub(super) fn sample() -> SimFs {
    sample_starting_with(1)
}

/// The sample, with a first entry made of `byte`.
pub(super) fn sample_starting_with(byte: u8) -> SimFs {
    let (fs, mut log) = new_log();
    log.save_vote("vote".into()).unwrap();
    log.append(&[(0, vec![byte; SAMPLE_LENS[0]].into())])
        .unwrap();
    for index in 1..14 {
        let len = SAMPLE_LENS[usize::from(index % 2 == 1)];
        log.append(&[entry(index, len)]).unwrap();
    }
    assert!(segments(&fs).len() >= 3);
    fs
}

/// The sample, with every segment filled with zeros to its full size.
pub(super) fn filled_sample() -> SimFs {
    let fs = sample();
    for path in segments(&fs) {
        fs.truncate(&path, SMALL.segment_bytes_max).unwrap();
    }
    fs
}

/// The last segment's path and bytes.
pub(super) fn last_segment(fs: &SimFs) -> (PathBuf, Vec<u8>) {
    let path = segments(fs).pop().unwrap();
    let bytes = fs.read(&path).unwrap();
    (path, bytes)
}

pub(super) fn mark() -> PathBuf {
    folder().join(MARK_NAME)
}

/// Resets the file `synced`, so that only the segments can reveal damage.
pub(super) fn reset_mark(fs: &SimFs) {
    SyncedMark::create(fs, folder()).unwrap();
}

/// Writes `bytes` to `path`, and returns the error with which opening then refuses the log. Checks
/// that `inspect` gives the same error and that the file stays unchanged, then restores the file.
pub(super) fn refusal(fs: &SimFs, path: &Path, bytes: &[u8]) -> OpenError {
    let original = fs.read(path).unwrap();
    fs.put(path, bytes).unwrap();
    let inspected = inspect(fs, folder()).unwrap_err();
    let refused = open(fs).unwrap_err();
    assert_eq!(inspected.to_string(), refused.to_string());
    assert!(fs.read(path).unwrap() == bytes, "the file was changed");
    fs.put(path, &original).unwrap();
    refused
}

/// The offset at which the log is reported as damaged while `path` holds `bytes`.
pub(super) fn damage_at(fs: &SimFs, path: &Path, bytes: &[u8]) -> usize {
    match refusal(fs, path, bytes) {
        OpenError::Damaged { file, offset, .. } if file == path => offset.try_into().unwrap(),
        other => panic!("not reported as damage of {}: {other}", path.display()),
    }
}

/// The byte ranges of a segment's frames, from the lengths in their headers.
pub(super) fn frames(bytes: &[u8]) -> Vec<Range<usize>> {
    let mut frames = Vec::new();
    let mut at = 0;
    while bytes.get(at).is_some_and(|byte| *byte != 0) {
        let len = u32::from_le_bytes(bytes[at + 16..at + 20].try_into().unwrap());
        let end = at + format::frame_bytes(len as usize);
        frames.push(at..end);
        at = end;
    }
    frames
}

/// Returns offsets in `range` worth testing: the header fields and the end byte of each sector, and
/// a sample of the rest. The tests of `format` flip every bit of a frame.
pub(super) fn probes(range: Range<usize>) -> impl Iterator<Item = usize> {
    range.filter(|at| matches!(at % SECTOR, 0..=33 | 510..) || at % 37 == 0)
}

pub(super) fn zeroed(bytes: &[u8], range: Range<usize>) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    bytes[range].fill(0);
    bytes
}
