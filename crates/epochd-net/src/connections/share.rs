//! How many batched calls of one connection run at once.
//!
//! Every caller waits for the whole log entry that its command is in. So while others write, a
//! connection that floods may put about as many commands into an entry as all the others together.
//! That costs most of its rate, which a connection that is merely busy keeps.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A share follows from what was written within about this time before.
const PERIOD: Duration = Duration::from_millis(100);
/// The usual share. More calls would hardly raise the rate.
const USUAL: usize = 256;
/// The smallest share. These take less time than an entry's fixed cost.
const LEAST: usize = 6;
/// A stream with more unanswered calls is a flood.
const FLOOD_CALLS: usize = 1_024;
/// It stays one while its client changes to the next stream.
const FLOOD_LASTS: Duration = Duration::from_millis(500);
/// About what a command adds to its entry's time. On slow disks or links, a share grows by as many
/// calls as take one commit's time.
const COMMAND_US: u128 = 100;
/// This much of a measured commit may be the wait for a core, which a flood causes itself.
const SCHEDULING: Duration = Duration::from_millis(3);

/// What a node has written so far.
#[derive(Debug, Clone, Copy, Default)]
pub struct WriteLoad {
    /// The commands that callers have proposed on this node.
    pub commands: u64,
    /// The log entries that it has applied.
    pub entries: u64,
    /// The least time that a commit takes.
    pub commit_time: Duration,
}

/// One connection's share.
#[derive(Debug, Default)]
pub struct Share {
    commands: AtomicU64,
    busy_streams: AtomicUsize,
    latest: Mutex<Option<Measured>>,
}

#[derive(Debug, Clone, Copy)]
struct Measured {
    at: Instant,
    others: u64,
    entries: u64,
    calls_max: usize,
    flooded: Option<Instant>,
}

impl Share {
    /// Call it next to the node's own count.
    #[inline]
    pub fn count_command(&self) {
        self.commands.fetch_add(1, Relaxed);
    }

    fn calls_max(&self, unanswered: usize, load: impl FnOnce() -> WriteLoad) -> usize {
        let mut latest = self.latest.lock();
        if let Some(recent) = latest.filter(|latest| latest.at.elapsed() < PERIOD) {
            return recent.calls_max;
        }
        let load = load();
        let others = load.commands.saturating_sub(self.commands.load(Relaxed));
        let flooded = match unanswered > FLOOD_CALLS {
            true => Some(Instant::now()),
            false => latest
                .and_then(|before| before.flooded)
                .filter(|at| at.elapsed() < FLOOD_LASTS),
        };
        // The two counts are not read at the same moment, so a difference of one means nothing.
        let contended = latest.filter(|before| flooded.is_some() && others > before.others + 1);
        let calls = contended.map_or(USUAL, |before| {
            let entries = load.entries.saturating_sub(before.entries).max(1);
            let in_each = usize::try_from((others - before.others) / entries);
            USUAL.min(LEAST.saturating_add(in_each.unwrap_or(USUAL)))
        });
        let waited = load.commit_time.saturating_sub(SCHEDULING);
        let hidden = usize::try_from(waited.as_micros() / COMMAND_US).unwrap_or(0);
        let measured = latest.insert(Measured {
            at: Instant::now(),
            others,
            entries: load.entries,
            calls_max: calls.max(hidden),
            flooded,
        });
        measured.calls_max
    }
}

/// One stream's part of a share. A connection's busy streams divide it equally.
#[derive(Debug)]
pub struct Participant {
    share: Arc<Share>,
    is_busy: bool,
}

impl Participant {
    /// It begins idle.
    pub fn new(share: Arc<Share>) -> Self {
        let is_busy = false;
        Self { share, is_busy }
    }

    /// At least 1.
    pub fn calls_max(&mut self, unanswered: usize, load: impl FnOnce() -> WriteLoad) -> usize {
        self.set_busy(unanswered > 0);
        let streams = self.share.busy_streams.load(Relaxed);
        self.share
            .calls_max(unanswered, load)
            .div_ceil(streams.max(1))
    }

    fn set_busy(&mut self, is_busy: bool) {
        match (std::mem::replace(&mut self.is_busy, is_busy), is_busy) {
            (false, true) => self.share.busy_streams.fetch_add(1, Relaxed),
            (true, false) => self.share.busy_streams.fetch_sub(1, Relaxed),
            _ => return,
        };
    }
}

impl Drop for Participant {
    fn drop(&mut self) {
        self.set_busy(false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_floods_share_follows_what_the_others_write_and_grows_on_slow_links() {
        let share = Share::default();
        let mut load = WriteLoad::default();
        assert_eq!(share.calls_max(FLOOD_CALLS + 1, || load), USUAL);
        for (others_in_each, commit_ms, expected) in [
            (0, 0, USUAL),
            (1, 0, LEAST + 1),
            (64, 0, LEAST + 64),
            (5_000, 0, USUAL),
            (1, 3, LEAST + 1),
            (1, 83, 800),
            (0, 0, USUAL),
        ] {
            (0..1_000).for_each(|_| share.count_command());
            load.commands += 1_000 + 10 * others_in_each;
            load.entries += 10;
            load.commit_time = Duration::from_millis(commit_ms);
            tokio::time::advance(PERIOD).await;
            assert_eq!(share.calls_max(FLOOD_CALLS + 1, || load), expected);
        }
        for (later, expected) in [(PERIOD, LEAST + 1), (FLOOD_LASTS, USUAL)] {
            load.commands += 10;
            load.entries += 10;
            tokio::time::advance(later).await;
            assert_eq!(share.calls_max(FLOOD_CALLS, || load), expected);
        }
    }

    #[test]
    fn more_streams_do_not_enlarge_a_connections_share() {
        let share = Arc::default();
        let [mut one, mut other] = [(); 2].map(|()| Participant::new(Arc::clone(&share)));
        assert_eq!(one.calls_max(1, WriteLoad::default), USUAL);
        assert_eq!(other.calls_max(1, WriteLoad::default), USUAL / 2);
        drop(one);
        assert_eq!(other.calls_max(1, WriteLoad::default), USUAL);
    }
}
