//! Writes zeros ahead of the log's end. A flush that overwrites these zeros does not grow the file,
//! which saves the disk a metadata write.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::error::DiskContext as _;
use super::format::SECTOR;
use super::segment::ActiveSegment;
use super::{DiskError, LogReader};
use crate::fs::{File, FileSystem};

/// The filler writes more zeros when fewer than this many zeroed bytes lie ahead of the log's end.
/// Small flushes use up this many bytes in half a second.
const AHEAD_BYTES: u64 = 2 << 20;
/// How many bytes one step fills. It is small, because a flush may have to wait for the step, or
/// sync its bytes.
const STEP_BYTES: usize = 1 << 20;

static ZEROS: [u8; STEP_BYTES] = [0; STEP_BYTES];

/// Fills the log's last segment with zeros ahead of its end. Call [`Self::fill`] from a dedicated
/// thread, whenever [`Self::wait_until_due`] returns. The log also works without it, with slower
/// flushes.
#[derive(Clone, Debug)]
pub struct ZeroFiller {
    state: Arc<Mutex<FillState>>,
    /// Signalled when a step has ended or become due, and when the log is dropped.
    changed: Arc<Condvar>,
    segment_bytes_max: u64,
    log: LogReader,
}

/// Which parts of the last segment the log and the filler have reserved.
#[derive(Debug)]
pub(super) struct FillState {
    segment: u64,
    /// The segment's file; `None` once the log is dropped.
    file: Option<Arc<dyn File>>,
    /// Where the log's frames end, including one that is being written.
    frames_end: u64,
    /// Where the synced zeros end.
    zeros_end: u64,
    /// The segment and range that a running step writes to.
    step: Option<(u64, Range<u64>)>,
}

impl FillState {
    /// Opens a separate handle on the segment. The kernel reports a failed writeback once to each
    /// handle. On a shared handle, the filler could consume the report of a lost frame, and the
    /// log's sync would succeed.
    pub(super) fn new(fs: &dyn FileSystem, active: &ActiveSegment) -> Result<Self, DiskError> {
        let path = &active.file.path;
        let file = fs.open(path).during("open", path)?;
        let size = file.size().during("read", path)?;
        Ok(Self {
            segment: active.number,
            file: Some(file),
            frames_end: active.end,
            // Round down to a whole sector, because a crash can leave part of one.
            zeros_end: size - size % SECTOR as u64,
            step: None,
        })
    }
}

impl ZeroFiller {
    pub(super) fn new(state: FillState, segment_bytes_max: u64, log: LogReader) -> Self {
        Self {
            state: Arc::new(Mutex::new(state)),
            changed: Arc::default(),
            segment_bytes_max,
            log,
        }
    }

    /// Blocks until there is something to fill. Returns false once the log is dropped.
    #[must_use]
    pub fn wait_until_due(&self) -> bool {
        let is_idle = |state: &mut FillState| state.file.is_some() && self.due(state).is_none();
        self.wait_while(is_idle).file.is_some()
    }

    /// Fills and syncs the next 1 MiB if less than 2 MiB are filled ahead and the segment is not
    /// full. Returns whether it filled anything. An append waits for a step only if their ranges
    /// overlap. Does nothing once the log is dropped. A full disk is no error here: the appends
    /// will report it.
    ///
    /// # Errors
    /// Returns any I/O error from the disk. The log is then poisoned, and the process must exit.
    pub fn fill(&self) -> io::Result<bool> {
        let Some((file, range)) = self.begin_step() else {
            return Ok(false);
        };
        let len = usize::try_from(range.end - range.start).unwrap_or(STEP_BYTES);
        let result = match file.write_at(&ZEROS[..len], range.start) {
            Ok(()) => file.sync_data().map(|()| true),
            Err(error) if error.kind() == io::ErrorKind::StorageFull => Ok(false),
            Err(error) => Err(error),
        };
        self.end_step(matches!(result, Ok(true)));
        // The same pages may hold frames, so the disk's contents are unknown after a failure.
        result.inspect_err(|_| self.log.poison())
    }

    /// Continues in a new segment. A step may still be running in the old segment, which is
    /// harmless because no frame is written there any more.
    pub(super) fn switch_to(&self, mut next: FillState) {
        let mut state = self.state();
        next.step = state.step.take();
        *state = next;
    }

    /// Reserves `frame`, which begins at the log's end. Waits for a step that overlaps it.
    pub(super) fn reserve(&self, frame: &Range<u64>) {
        let mut state = self.wait_while(|state| {
            state.step.as_ref().is_some_and(|(segment, zeros)| {
                *segment == state.segment && zeros.start < frame.end && frame.start < zeros.end
            })
        });
        state.frames_end = frame.end;
        if self.due(&state).is_some() {
            self.changed.notify_all();
        }
    }

    /// Stops filling, and waits until a running step has finished. Otherwise that step could
    /// overwrite what the folder's next owner writes.
    pub(super) fn close(&self) {
        self.state().file = None;
        self.changed.notify_all();
        drop(self.wait_while(|state| state.step.is_some()));
    }

    /// The range of the next step, if that may begin now.
    fn due(&self, state: &FillState) -> Option<Range<u64>> {
        let start = state.zeros_end.max(state.frames_end);
        let end = self.segment_bytes_max.min(start + STEP_BYTES as u64);
        let is_due = state.step.is_none() && start - state.frames_end < AHEAD_BYTES && start < end;
        is_due.then_some(start..end)
    }

    fn begin_step(&self) -> Option<(Arc<dyn File>, Range<u64>)> {
        let mut state = self.state();
        let file = state.file.clone()?;
        let range = self.due(&state)?;
        state.step = Some((state.segment, range.clone()));
        Some((file, range))
    }

    fn end_step(&self, is_filled: bool) {
        let mut state = self.state();
        if let Some((segment, zeros)) = state.step.take()
            && segment == state.segment
            && is_filled
        {
            state.zeros_end = zeros.end;
        }
        drop(state);
        self.changed.notify_all();
    }

    fn state(&self) -> MutexGuard<'_, FillState> {
        self.state.lock()
    }

    fn wait_while(&self, blocked: impl Fn(&mut FillState) -> bool) -> MutexGuard<'_, FillState> {
        let mut state = self.state();
        self.changed.wait_while(&mut state, blocked);
        state
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::thread;

    use crate::{Log, LogOptions, SimFs};

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_filler_sleeps_until_an_append_needs_it_or_the_log_is_dropped() {
        let fs = SimFs::new(1).shared();
        let log = Log::open(fs, Path::new("/log"), LogOptions::default()).unwrap();
        let filler = log.zero_filler();
        let fill_all = || while filler.fill().unwrap() {};
        thread::scope(|scope| {
            fill_all();
            let waiting = scope.spawn(|| filler.wait_until_due());
            filler.reserve(&(512..MIB));
            assert!(waiting.join().unwrap());
            fill_all();
            let waiting = scope.spawn(|| filler.wait_until_due());
            drop(log);
            assert!(!waiting.join().unwrap());
        });
    }

    #[test]
    fn an_append_waits_only_for_a_step_that_overlaps_it() {
        let fs = SimFs::new(1).shared();
        let mut log = Log::open(fs, Path::new("/log"), LogOptions::default()).unwrap();
        let filler = log.zero_filler();
        assert!(filler.fill().unwrap());
        filler.begin_step().unwrap();
        assert!(filler.begin_step().is_none());
        filler.reserve(&(512..MIB));
        thread::scope(|scope| {
            let append = scope.spawn(|| filler.reserve(&(MIB..MIB + 1_024)));
            assert!(!append.is_finished());
            filler.end_step(true);
        });
        filler.reserve(&(MIB + 1_024..3 * MIB));
        assert_eq!(filler.begin_step().unwrap().1.start, 3 * MIB);
        // The same range in the next segment is free.
        log.roll().unwrap();
        filler.reserve(&(512..4 * MIB));
        filler.end_step(true);
        drop(log);
        assert!(filler.begin_step().is_none());
    }
}
