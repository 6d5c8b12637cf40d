//! Keeps the history within its bounds, looks for damage, and reports what is wrong.

use std::path::Path;
use std::time::Duration;

use epochd_consensus::clock;
use epochd_store::history::History;
use tokio::time::{sleep, timeout};

use super::shared::HANGS_AFTER;
use crate::monitoring::disk_space::Capacity;
use crate::node::Node;

const INTERVAL: Duration = Duration::from_secs(1);
/// A clock step larger than this may be a mistake, so pruning does not trust it at once.
const JUMP_MS: u64 = 60_000;
/// How long pruning waits after a clock step, so that an operator can correct it. If a thirtieth of
/// the history's age limit is shorter, pruning waits only that long.
const STEADY_MS_MAX: u64 = 3_600_000;
/// The history leaves this much disk space free, or half of the disk if that is less. The reserve
/// matters because a node stops if its Raft log has no room.
const RESERVE_BYTES: u64 = 512 << 20;
/// The rate at which segments are checked for damage: about 1 GiB an hour.
const SCRUBBED_BYTES_PER_S: u64 = 256 << 10;
const REPAIR_DISK: &str =
    "grants go on; check that node's disk, and the owner and mode of its folder `history`";

/// Prunes the history, and reports its problems as findings. Never returns.
pub(super) async fn tend(node: &Node) {
    let history = &node.history;
    let mut is_low = false;
    let unwritable = |why: Option<String>| {
        let problem = why.map(|why| format!("cannot be written: {why}"));
        node.report_history(("history_unwritable", 0), problem, REPAIR_DISK);
    };
    let mut time = SteadyTime::default();
    let steady_ms = STEADY_MS_MAX.min(history.settings.bounds.age_ms / 30);
    loop {
        node.store_lost_periods().await;
        let boot_ms = clock::ms(clock::boot());
        let now_ms = node
            .known_ms()
            .filter(|now_ms| time.steady_for_ms(*now_ms, boot_ms) >= steady_ms);
        let data_dir = history.data_dir.clone();
        let mut tending = std::pin::pin!(history.with_store(move |store| {
            let is_low = is_low_on_space(&data_dir, is_low);
            store.tend(now_ms, is_low);
            Ok(is_low)
        }));
        is_low = loop {
            match timeout(HANGS_AFTER, &mut tending).await {
                Ok(is_low) => break is_low.unwrap_or(false),
                Err(_elapsed) => unwritable(Some("its disk does not answer".to_owned())),
            }
        };
        let report = history.store.report();
        node.metrics.history_bytes.set(report.bytes as f64);
        unwritable(report.failure);
        let is_cut = is_low && report.is_full;
        node.report_history(
            ("history_disk_full", 0),
            is_cut.then(|| "has stopped growing, because its disk is nearly full".to_owned()),
            "free some space or enlarge the disk; until then, new entries replace the oldest",
        );
        let has_gap = report.missing > 0 && !history.is_fetching();
        let gap = has_gap.then(|| format!("lacks {} entries", report.missing));
        node.report_history(
            ("history_damaged", 0),
            report.damage.map(|why| format!("is damaged: {why}")).or(gap),
            "grants go on; start the nodes that are down, so that it can fetch their copy. If none has \
             one, the gap stays until it is pruned",
        );
        clock::next_tick(INTERVAL).await;
    }
}

/// The time that pruning uses. Pruning cannot be undone, so the wall time is trusted only after it
/// has advanced in step with the boot clock for a while.
#[derive(Default)]
struct SteadyTime {
    /// When the machine booted, according to the last reading of the time.
    booted_ms: u64,
    /// The boot clock's value at the last jump, or at the first reading.
    jumped_ms: u64,
}

impl SteadyTime {
    fn steady_for_ms(&mut self, now_ms: u64, boot_ms: u64) -> u64 {
        let booted_ms = now_ms.saturating_sub(boot_ms);
        if std::mem::replace(&mut self.booted_ms, booted_ms).abs_diff(booted_ms) > JUMP_MS {
            self.jumped_ms = boot_ms;
        }
        boot_ms.saturating_sub(self.jumped_ms)
    }
}

fn is_low_on_space(data_dir: &Path, was_low: bool) -> bool {
    Capacity::of(&data_dir.join(History::FOLDER)).is_some_and(|disk| {
        let reserve = RESERVE_BYTES.min(disk.total_bytes / 2);
        // If the disk was already low on space, require a quarter more free space, so that pruning
        // a single segment does not clear the condition.
        disk.free_bytes < reserve + u64::from(was_low) * reserve / 4
    })
}

/// Reads all segments in a loop, to find damage. Never returns.
pub(super) async fn scrub(node: &Node) {
    let mut next = 0;
    loop {
        let reading = node
            .history
            .with_store(move |store| store.read(|view| view.scrub(next)));
        let read = reading.await;
        let problem = read
            .as_ref()
            .err()
            .map(|why| format!("cannot be read: {why}"));
        let action =
            format!("{REPAIR_DISK}. If you delete the file, the node fetches a peer's copy");
        node.report_history(("history_unreadable", 0), problem, &action);
        let (after, bytes) = read.unwrap_or((next, 0));
        next = after;
        sleep(INTERVAL.max(Duration::from_secs(bytes / SCRUBBED_BYTES_PER_S))).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_or_a_jump_of_the_clocks_restarts_the_wait() {
        let mut time = SteadyTime::default();
        let readings = [
            (0, 5),
            (400, 9),
            (86_400_000, 10),
            (86_400_000, 12),
            (0, 13),
        ];
        let steady =
            readings.map(|(off_ms, boot_ms)| time.steady_for_ms((1 << 40) + off_ms, boot_ms));
        assert_eq!(steady, [0, 4, 0, 2, 0]);
    }
}
