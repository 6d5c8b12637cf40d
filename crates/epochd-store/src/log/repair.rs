//! Makes the last segment safe to append to after a crash.

use std::io;
use std::ops::Range;

use super::error::DiskContext as _;
use super::format::SECTOR;
use super::scan::ScannedSegment;
use super::segment::ActiveSegment;
use super::{DiskError, TornTail};
use crate::fs::{File, FileSystem, read_exact_at};

const CHUNK_BYTES: usize = 1 << 20;

#[cfg(test)]
thread_local! {
    /// A planted bug: a torn write is not zeroed, so it stays after the log's end, and the next
    /// frame is written over it.
    pub(super) static LEAVES_TORN_TAILS: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// Opens the last segment for writing, and makes it end durably in its last valid frame.
///
/// That frame and the zeros after it are written again, even if they read back correctly. After a
/// failed sync in the previous process they may exist only in the page cache, marked clean. A sync
/// alone would do nothing, and a power failure would lose the frame or bring back a torn write.
pub(super) fn reopen(
    fs: &dyn FileSystem,
    last: ScannedSegment,
    torn: Option<&TornTail>,
) -> Result<ActiveSegment, DiskError> {
    let mut active = last.segment;
    let path = &active.file.path;
    active.file.handle = fs.open(path).during("open", path)?;
    if let Some(TornTail { offset, bytes, .. }) = torn {
        tracing::warn!(file = %path.display(), offset, bytes, "discarded a write torn by a crash");
    }
    let file = active.file.handle.as_ref();
    rewrite(file, last.last_frame_offset..active.end)
        .and_then(|()| zero(file, active.end..file.size()?))
        .and_then(|()| file.sync_data())
        .during("write to", path)?;
    Ok(active)
}

fn rewrite(file: &dyn File, frame: Range<u64>) -> io::Result<()> {
    let mut sectors = vec![0; usize::try_from(frame.end - frame.start).map_err(io::Error::other)?];
    read_exact_at(file, &mut sectors, frame.start)?;
    file.write_at(&sectors, frame.start)
}

/// Overwrites a torn write with zeros. If a crash interrupts this, what remains must still look
/// like a torn write. So the first sector's end byte is zeroed first: a sector that had this byte
/// but no header would count as damage.
fn zero(file: &dyn File, tail: Range<u64>) -> io::Result<()> {
    #[cfg(test)]
    if LEAVES_TORN_TAILS.get() {
        return Ok(());
    }
    if tail.is_empty() {
        return Ok(());
    }
    file.write_at(&[0], tail.end.min(tail.start + SECTOR as u64) - 1)?;
    let chunk_len = |at| usize::try_from(tail.end - at).map_or(CHUNK_BYTES, |n| n.min(CHUNK_BYTES));
    let zeros = vec![0; chunk_len(tail.start)];
    let mut offsets = tail.clone().step_by(CHUNK_BYTES);
    offsets.try_for_each(|at| file.write_at(&zeros[..chunk_len(at)], at))
}
