//! The queue between the threads that log and the one that writes to standard error.
//!
//! **Invariant: logging never waits for standard error, and every lost line is counted.** Otherwise
//! a stalled reader or a slow disk would stop heartbeats and keepalives. When the queue is full,
//! further lines are dropped.
//!
//! # Why not tracing-appender
//!
//! That crate's `non_blocking` writer has the same design, but version 0.2 has these drawbacks:
//!
//! - It can only be flushed by dropping its guard. If its queue stays full, that calls `println!`,
//!   which blocks when standard output is the same stalled pipe. A node that must stop would live
//!   on.
//! - That flush happens once, for the guard's owner, with a fixed time-out. Here any thread may
//!   fail fatally, and each must wait for its own last line.
//! - It bounds the number of lines, not their bytes.
//! - It does not count a line whose write failed, as on a full disk.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// The queue's size limit. It holds about 5,000 lines, or four minutes of denials at the rate at
/// which they are logged.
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
    /// The size of the queued lines, including the line that is being written.
    bytes: usize,
    dropped: u64,
}

impl LineQueue {
    /// How many lines found no room in the queue, or failed to be written.
    pub(super) fn dropped(&self) -> u64 {
        self.lines.lock().dropped
    }

    /// Waits for the next line, and writes it. Returns true if the write succeeded and the queue is
    /// now empty.
    pub(super) fn write_next(&self, to: &mut impl Write) -> bool {
        let line = self.take_next();
        // This may block, so the lock is not held.
        let is_written = to.write_all(&line).is_ok();
        let mut lines = self.lines.lock();
        lines.bytes -= line.len();
        if !is_written {
            lines.dropped += 1;
        }
        if lines.bytes == 0 {
            self.changed.notify_all();
        }
        is_written && lines.bytes == 0
    }

    fn take_next(&self) -> Vec<u8> {
        let mut lines = self.lines.lock();
        loop {
            if let Some(line) = lines.waiting.pop_front() {
                return line;
            }
            self.changed.wait(&mut lines);
        }
    }

    /// Waits until all lines are written, or the time is up.
    pub(super) fn wait_until_written(&self, within: Duration) {
        let mut lines = self.lines.lock();
        self.changed
            .wait_while_for(&mut lines, |lines| lines.bytes > 0, within);
    }
}

/// Queues each write as one line. A write never blocks or fails.
impl Write for &LineQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut lines = self.lines.lock();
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
