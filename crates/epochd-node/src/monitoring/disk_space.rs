//! Measures the room on the data disk and the backup disk, for the status and the metrics.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use epoch_proto::raft::DiskSpace;
use epochd_consensus::clock;

use crate::detached;
use crate::node::Node;

const INTERVAL: Duration = Duration::from_secs(5);
/// A fifth of a disk should be free. This value caps that requirement, because a large disk may be
/// shared and normally quite full.
const RESERVE_BYTES_MAX: u64 = 2 << 30;

/// The size of a file system, and what this process may still use of it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Capacity {
    pub(crate) free_bytes: u64,
    pub(crate) total_bytes: u64,
}

impl Capacity {
    /// Measures the file system of `path`; this call blocks. Returns `None` if the path is missing,
    /// or if the file system reports no size, as some mounts of object stores do.
    pub(crate) fn of(path: &Path) -> Option<Self> {
        let disk = rustix::fs::statvfs(path).ok()?;
        (disk.f_blocks > 0).then(|| Self {
            free_bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
            total_bytes: disk.f_blocks.saturating_mul(disk.f_frsize),
        })
    }
}

/// Reports the room on the disk of the data folder. Never returns.
pub async fn watch_data(node: Arc<Node>, folder: PathBuf) {
    watch(&node, "data", &folder).await;
}

/// Reports the room on the file system of `folder`, under the name `disk`. Never returns.
pub(crate) async fn watch(node: &Node, disk: &'static str, folder: &Path) {
    loop {
        let folder = folder.to_owned();
        let snapshot = node.consensus.newest_snapshot();
        let measuring = detached::run(move || {
            let capacity = Capacity::of(&folder)?;
            let file = snapshot.and_then(|snapshot| snapshot.chunks().ok());
            let snapshot_bytes = file.map_or(0, |file| file.total_bytes());
            Some(DiskSpace {
                disk: disk.to_owned(),
                free_bytes: capacity.free_bytes,
                wanted_bytes: wanted_bytes(capacity.total_bytes, snapshot_bytes),
            })
        });
        // Ignore a failure to measure: the folder's next write will fail too, and that is reported.
        if let Ok(Some(space)) = measuring.await {
            node.consensus.set_disk_space(space);
        }
        clock::next_tick(INTERVAL).await;
    }
}

/// Returns how much free space a disk should have. A new snapshot or backup is written before the
/// old one is deleted. The result has room for two of them, so that the warning comes while the
/// next one still fits.
fn wanted_bytes(total_bytes: u64, snapshot_bytes: u64) -> u64 {
    let reserve = (total_bytes / 5).min(RESERVE_BYTES_MAX);
    reserve.max(snapshot_bytes.saturating_mul(2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wanted_room_grows_with_a_small_disk_and_with_a_large_state() {
        for (total_gib, snapshot_gib, wanted_gib) in [(5, 0, 1), (1_000, 0, 2), (20, 3, 6)] {
            assert_eq!(
                wanted_bytes(total_gib << 30, snapshot_gib << 30),
                wanted_gib << 30
            );
        }
    }
}
