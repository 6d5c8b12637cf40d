//! Writes to stderr without ever blocking the caller: `run` must stop a command that has lost its
//! grant at once, even if nobody reads stderr.

use std::io::Write as _;
use std::sync::LazyLock;
use std::sync::mpsc::{self, Sender, SyncSender};
use std::thread;
use std::time::Duration;

/// How many lines can wait for a reader. Further lines are dropped.
const LINES_MAX: usize = 64;

/// How long [`flush`] waits for a reader.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

enum StderrJob {
    Line(String),
    /// Reports when all earlier lines are written.
    Flush(Sender<()>),
}

static WRITER: LazyLock<SyncSender<StderrJob>> = LazyLock::new(|| {
    let (writer, jobs) = mpsc::sync_channel(LINES_MAX);
    // If the thread cannot start, the channel closes and every line is dropped.
    drop(thread::Builder::new().spawn(move || {
        for job in jobs {
            match job {
                // If stderr is closed, the exit code still reports an error.
                StderrJob::Line(line) => drop(writeln!(std::io::stderr(), "{line}")),
                StderrJob::Flush(written) => drop(written.send(())),
            }
        }
    }));
    writer
});

/// Queues a line.
pub(crate) fn send(line: String) {
    drop(WRITER.try_send(StderrJob::Line(line)));
}

/// Waits until all queued lines are written, or for [`FLUSH_TIMEOUT`].
pub(crate) fn flush() {
    let (written, all_written) = mpsc::channel();
    if WRITER.try_send(StderrJob::Flush(written)).is_ok() {
        let _written_or_not = all_written.recv_timeout(FLUSH_TIMEOUT);
    }
}
