//! The queue between the threads that log and the one that writes to standard error.
//!
//! A reader that stalls, or a slow disk, blocks only that thread. When the queue is full, further
//! lines are dropped and counted.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// About 5,000 lines: four minutes of denials at the rate at which they are logged.
const QUEUED_BYTES_MAX: usize = 1 << 20;

/// Lines that wait to be written.
#[derive(Debug, Default)]
pub(super) struct LineQueue {
    lines: Mutex<QueuedLines>,
    /// Notified when a line is added, and when the last one is written.
    changed: Condvar,
}

#[derive(Debug, Default)]
struct QueuedLines {
    waiting: VecDeque<Vec<u8>>,
    /// Includes the line that is being written.
    bytes: usize,
    dropped: u64,
}

impl LineQueue {
    fn lock(&self) -> MutexGuard<'_, QueuedLines> {
        self.lines.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Lines that found no room, or whose write failed.
    pub(super) fn dropped(&self) -> u64 {
        self.lock().dropped
    }

    /// Waits for the next line, and writes it. Returns true if it was written, and was the last.
    pub(super) fn write_next(&self, to: &mut impl Write) -> bool {
        let lines = self
            .changed
            .wait_while(self.lock(), |it| it.waiting.is_empty());
        let line = lines
            .unwrap_or_else(PoisonError::into_inner)
            .waiting
            .pop_front();
        let line = line.unwrap_or_default();
        let is_written = to.write_all(&line).is_ok();
        let mut lines = self.lock();
        lines.bytes -= line.len();
        lines.dropped += u64::from(!is_written);
        if lines.bytes == 0 {
            self.changed.notify_all();
        }
        is_written && lines.bytes == 0
    }

    /// Waits until all lines are written, or the time is up.
    pub(super) fn wait_until_written(&self, within: Duration) {
        drop(
            self.changed
                .wait_timeout_while(self.lock(), within, |it| it.bytes > 0),
        );
    }
}

/// Each write is one line. It never blocks or fails.
impl Write for &LineQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut lines = self.lock();
        if lines.bytes < QUEUED_BYTES_MAX {
            lines.bytes += line.len();
            lines.waiting.push_back(line.to_vec());
            self.changed.notify_all();
        } else {
            lines.dropped += 1;
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_without_room_and_failed_writes_are_counted_and_the_rest_keep_their_order() {
        let mut queue = &LineQueue::default();
        let line = |number| vec![number; QUEUED_BYTES_MAX / 4];
        (0..6).for_each(|number| queue.write_all(&line(number)).unwrap());
        assert_eq!(queue.dropped(), 2);
        let mut full: &mut [u8] = &mut [];
        assert!(!queue.write_next(&mut full));
        assert_eq!(queue.dropped(), 3);
        queue.write_all(&line(6)).unwrap();
        let mut written = Vec::new();
        let last = [(); 4].map(|()| queue.write_next(&mut written));
        assert_eq!(last, [false, false, false, true]);
        assert!(written == [1, 2, 3, 6].map(line).concat());
        queue.wait_until_written(Duration::MAX);
    }
}
