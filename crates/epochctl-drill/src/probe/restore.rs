//! Does it hold across a restore? The drill replaces its cluster by a restore of an old backup.
//!
//! The restored nodes' clocks are set back to the backup's time. So the new holder has a lower
//! epoch than the old one, and only the incarnation shows which is later.

use anyhow::Result;
use epoch_lab::{Mistake, Question};
use tempfile::NamedTempFile;

use super::examiner::{Checked, Examiner, Miss, refusal_of};
use super::rightful::write_once_ready;
use crate::drills::download_backup;
use crate::own::OwnCluster;

pub(super) const WHAT: &str = "after a restore, the new holder writes, and the old one is refused";

pub(super) struct Backup {
    file: NamedTempFile,
    saved_ms: u64,
}

impl Backup {
    pub(super) async fn save(examiner: &Examiner<'_>) -> Result<Self> {
        let file = NamedTempFile::new()?;
        download_backup(&examiner.holder.client, file.path()).await?;
        let saved_ms = epoch_clock::unix_ms();
        Ok(Self { file, saved_ms })
    }
}

pub(super) async fn ask(
    examiner: &mut Examiner<'_>,
    own: &mut OwnCluster,
    backup: &Backup,
) -> Result<()> {
    let checked = across_restore(examiner, own, backup).await;
    examiner.note(Question::Restore, WHAT, checked).map(drop)
}

async fn across_restore(
    examiner: &mut Examiner<'_>,
    own: &mut OwnCluster,
    backup: &Backup,
) -> Checked {
    let old = examiner.new_grant().await?;
    examiner.write_rightly(&old).await?;
    examiner.log.step("an old backup is restored");
    let skew_ms = backup.saved_ms.cast_signed() - epoch_clock::unix_ms().cast_signed();
    own.restore_in_place(backup.file.path(), skew_ms)?;
    own.start_all().await?;
    examiner.reconnect().await?;
    let new = examiner.holder.acquire(&old.scope).await?;
    // First wait on another scope, so that a refusal below can come only from the fence.
    match write_once_ready(examiner).await {
        Err(Miss::Refused(seen)) => return Err(Miss::Wrong(Mistake::BundlesNotFollowed, seen)),
        written => written?,
    }
    let reply = examiner.write(&new.scope, &new.certificate).await?;
    let epochs = format!(
        "the old epoch is {}, and the new one {}",
        old.epoch, new.epoch
    );
    if reply.is_accepted && new.epoch >= old.epoch {
        let why = format!("{epochs}, so a resource that ignores the incarnation would pass too");
        return Err(Miss::Untested(why));
    }
    if !reply.is_accepted {
        let seen = format!("{epochs}; {}", refusal_of(&new, &reply));
        return Err(examiner.blame_refusal(Mistake::IncarnationIgnored, seen));
    }
    examiner
        .write_late(&old, &new, Mistake::IncarnationIgnored)
        .await?;
    Ok(epochs)
}
