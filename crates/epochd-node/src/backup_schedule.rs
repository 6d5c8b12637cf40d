//! Scheduled backups: one in each interval. Intervals are counted from 1970 in UTC, so hourly
//! backups fall on the hour.
//!
//! The schedule has no state except the backup folder. A backup is due while the folder has none
//! from the current interval. So a restart changes nothing, and nodes that share a folder share the
//! work.
//!
//! Architecture invariant: only detached threads touch the folder, one writer at a time, and
//! nothing else waits for them. A hanging mount therefore blocks neither requests nor the node's
//! shutdown.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use epoch_proto::raft::OverdueBackup;
use epochd_consensus::{StoredSnapshot, clock};
use epochd_store::{AddBackupError, BackupFolder, RealFs};

use crate::config::BackupSettings;
use crate::detached;
use crate::monitoring::disk_space;
use crate::node::Node;
use crate::reads::catch_up::NotCurrent;

// Each of the following times is capped at a tenth of the backup interval.
/// The pause between two checks of the backup folder.
const LOOK_AFTER: Duration = Duration::from_secs(10);
/// The pause after the node failed to catch up with the leader. An election takes about this long.
const CATCH_UP_AFTER: Duration = Duration::from_secs(1);
/// The pause after a failed backup. It is long, because each try may cost a snapshot.
const RETRY_AFTER: Duration = Duration::from_secs(300);
/// The offset between two nodes' turns to write a backup, so that they do not all write a snapshot
/// at once.
const TURN: Duration = Duration::from_secs(30);
/// The number of distinct turns. Further members share the last turn, so that it still falls within
/// the interval.
const TURNS_MAX: usize = 8;
/// The status reports a backup as overdue once the newest has been older than two intervals for this
/// long, as the alert in alerts.yml does. So a node has time for its first backup after a start or a
/// restore. After a failed backup, the status does not wait.
const OVERDUE_AFTER: Duration = Duration::from_secs(600);

/// Writes the backups, and keeps their metrics. Never returns.
pub async fn run(node: Arc<Node>, settings: BackupSettings, data_dir: PathBuf) {
    let incarnation = node.bootstrap.incarnation;
    let schedule = Schedule {
        folder: BackupFolder::new(RealFs::shared(), &settings.dir, incarnation, node.id),
        node,
        settings,
        data_dir,
        newest_s: AtomicU64::default(),
        has_failed: AtomicBool::default(),
    };
    let space = disk_space::watch(&schedule.node, "backup", &schedule.settings.dir);
    tokio::join!(schedule.report_age(), schedule.keep(), space);
}

struct Schedule {
    node: Arc<Node>,
    settings: BackupSettings,
    folder: BackupFolder,
    data_dir: PathBuf,
    /// The time of the newest backup at the last check, in seconds since 1970; 0 if there was none.
    newest_s: AtomicU64,
    /// Whether a backup has failed since the last success.
    has_failed: AtomicBool,
}

impl Schedule {
    /// Keeps the newest backup's age current in the metrics and the status. It runs separately from
    /// the writing, so that the age keeps rising while the disk hangs.
    async fn report_age(&self) {
        let metrics = &self.node.metrics;
        metrics.backup_interval.set(self.settings.interval);
        let mut was_recent_at = clock::boot();
        loop {
            let newest_s = self.newest_s.load(Relaxed);
            let age_s = self.now_s().saturating_sub(newest_s);
            metrics.backup_age.set(Duration::from_secs(age_s));
            let is_old = age_s > 2 * self.settings.interval.as_secs();
            if !is_old {
                was_recent_at = clock::boot();
            }
            let has_waited = clock::boot().saturating_sub(was_recent_at) >= OVERDUE_AFTER;
            let is_overdue = is_old && (has_waited || self.has_failed.load(Relaxed));
            let age_s = (newest_s > 0).then_some(age_s);
            let overdue = is_overdue.then_some(OverdueBackup { age_s });
            self.node.consensus.set_overdue_backup(overdue);
            tokio::time::sleep(self.scaled(Duration::from_secs(1))).await;
        }
    }

    async fn keep(&self) {
        let mut was_current = true;
        loop {
            let result = self.back_up_if_due().await;
            let dir = self.settings.dir.display();
            let not_current = result.as_ref().err();
            let not_current = not_current.and_then(|error| error.downcast_ref::<NotCurrent>());
            let pause = match (&result, not_current) {
                (Ok(()), _) => {
                    self.has_failed.store(false, Relaxed);
                    LOOK_AFTER
                }
                (Err(_), Some(why)) => {
                    if was_current {
                        tracing::info!(%why, "a backup is due, and waits until this node is current");
                    }
                    CATCH_UP_AFTER
                }
                (Err(error), None) => {
                    self.has_failed.store(true, Relaxed);
                    self.node.metrics.backups_failed.increment(1);
                    let error = format!("{error:#}");
                    tracing::error!(%dir, error, "a backup failed: check the folder's space and permissions");
                    RETRY_AFTER
                }
            };
            was_current = not_current.is_none();
            tokio::time::sleep(self.scaled(pause)).await;
        }
    }

    async fn back_up_if_due(&self) -> anyhow::Result<()> {
        let now_s = self.now_s();
        let times = self.on_disk(move |folder| folder.times(now_s)).await?;
        let newest_s = times.context("the folder cannot be read")?.pop();
        self.newest_s.store(newest_s.unwrap_or(0), Relaxed);
        let interval_s = self.settings.interval.as_secs();
        let Some(since_s) = due_since(now_s, interval_s, self.turn().as_secs(), newest_s) else {
            return Ok(());
        };
        // Catch up first, so that the backup has everything that was acknowledged before `now_s`.
        self.node.catch_up().await?;
        let snapshot = self.node.consensus.backup().await?;
        self.check_room(snapshot.clone(), now_s).await?;
        let adding = self.on_disk(move |folder| folder.add(snapshot.chunks()?, now_s, since_s));
        let added = adding.await?;
        if matches!(added, Err(AddBackupError::Damaged(_))) {
            self.node.consensus.doubt_snapshot();
        }
        let Some(file) = added.context("it cannot be written")? else {
            return Ok(());
        };
        self.newest_s.store(now_s, Relaxed);
        tracing::info!(file = %file.display(), "backup written");
        let keep = self.settings.keep;
        let pruned = self.on_disk(move |folder| folder.prune(keep, now_s));
        pruned.await?.context("old backups cannot be deleted")
    }

    /// Fails if the backup would fill the node's data disk, because the node would then exit.
    async fn check_room(&self, snapshot: StoredSnapshot, now_s: u64) -> anyhow::Result<()> {
        let BackupSettings { dir, keep, .. } = self.settings.clone();
        let data_dir = self.data_dir.clone();
        let checking = self.on_disk(move |folder| {
            let bytes = snapshot.chunks()?.total_bytes();
            // This makes room, even on a full disk, if the operator has lowered `keep`.
            folder.prune(keep, now_s)?;
            ensure!(
                !disk_space::would_fill_data_disk(&dir, &data_dir, bytes),
                "it would leave too little room on the data disk: free some space, lower \
                 --backup-keep, or mount another disk at the backup folder"
            );
            Ok(())
        });
        checking.await?
    }

    /// How long after an interval's start this node's turn comes.
    fn turn(&self) -> Duration {
        let members = self.node.consensus.view_now().members;
        let before = members.range(..self.node.id).take(TURNS_MAX);
        before.map(|_| self.scaled(TURN)).sum()
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(BackupFolder) -> T + Send + 'static,
    ) -> anyhow::Result<T> {
        let folder = self.folder.clone();
        detached::run(move || work(folder)).await
    }

    fn scaled(&self, time: Duration) -> Duration {
        time.min(self.settings.interval / 10)
    }

    fn now_s(&self) -> u64 {
        self.node.now_ms() / 1_000
    }
}

/// Returns the start of the current interval if a backup is due. A backup is due if the interval
/// has none yet, and this node's turn has come.
fn due_since(now_s: u64, interval_s: u64, turn_s: u64, newest_s: Option<u64>) -> Option<u64> {
    let start_s = now_s - now_s % interval_s;
    (newest_s < Some(start_s) && now_s >= start_s + turn_s).then_some(start_s)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_due_once_in_each_interval_from_the_nodes_turn_on() {
        for (now_s, newest_s, due) in [
            (7_300, None, Some(7_200)),
            (7_300, Some(7_200), None),
            (10_799, Some(7_230), None),
            (10_829, Some(7_230), None),
            (10_830, Some(10_799), Some(10_800)),
            (90_100, Some(7_230), Some(90_000)),
        ] {
            assert_eq!(due_since(now_s, 3_600, 30, newest_s), due, "{now_s}");
        }
    }
}
