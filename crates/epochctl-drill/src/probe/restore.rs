//! Does it hold across a restore? The drill replaces its cluster by a restore of an old backup.
//!
//! The restored nodes' clocks are set back to the backup's time. So the new holder has a lower
//! epoch than the old one, and only the incarnation shows which is later.

use anyhow::Result;
use epoch_lab::{Mistake, Question};
use tempfile::NamedTempFile;
use tokio::time::{Instant, sleep};

use super::checked::{Checked, Miss};
use super::examiner::Examiner;
use super::rightful::{READY_WITHIN, RETRY_INTERVAL};
use crate::caller::HeldGrant;
use crate::drills::download_backup;
use crate::own::OwnCluster;

pub(super) const WHAT: &str = "after a restore, the new holder writes, and the old one is refused";
/// The fence is blamed for the new holder's refusals after this many writes to new scopes have
/// passed. A right resource is blamed in one run of 2 to the power of this number.
const CONTROL_WRITES: u32 = 24;

pub(super) struct Backup {
    file: NamedTempFile,
    saved_ms: u64,
}

impl Backup {
    pub(super) async fn save(examiner: &Examiner<'_>) -> Result<Self> {
        let file = NamedTempFile::new()?;
        download_backup(&examiner.holder.client, file.path()).await?;
        let saved_ms = epoch_os::clock::unix_ms();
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
    let skew_ms = backup.saved_ms.cast_signed() - epoch_os::clock::unix_ms().cast_signed();
    own.restore_in_place(backup.file.path(), skew_ms)?;
    own.start_all().await?;
    examiner.reconnect().await?;
    let new = examiner.holder.acquire(&old.scope).await?;
    let epochs = format!(
        "the old epoch is {}, and the new one {}",
        old.epoch, new.epoch
    );
    if let Some(seen) = lasting_refusal(examiner, &new).await? {
        let seen = format!("{epochs}; {seen}");
        // Until the resource had the new keys, it could not verify the new holder's certificate.
        let mistake = examiner.unless(Mistake::FenceRaisedUnverified, Mistake::IncarnationIgnored);
        return Err(examiner.blame_refusal(mistake, seen));
    }
    examiner
        .write_late(&old, &new, Mistake::IncarnationIgnored)
        .await?;
    if new.epoch >= old.epoch {
        return Err(Miss::Untested(format!(
            "{epochs}, so a resource that ignores the incarnation would pass too. The restore took \
             longer than the drill before it: give --rounds 2"
        )));
    }
    Ok(epochs)
}

/// Repeats the write of `new` until it is stored, or returns the refusal if the fence causes it.
///
/// Each process of a service learns the new keys at its own time, so one accepted write says
/// nothing about the next. A coin therefore decides before each write whether it goes to the scope
/// of `new`, or to a new scope as a control. The processes that are behind refuse both kinds alike.
async fn lasting_refusal(examiner: &Examiner<'_>, new: &HeldGrant) -> Checked<Option<String>> {
    let mut deadline = Instant::now() + READY_WITHIN;
    let (mut controls, mut refusal) = (0, None);
    while controls < CONTROL_WRITES || refusal.is_none() {
        let is_control = fastrand::bool();
        let grant = match is_control {
            true => examiner.new_grant().await?,
            false => new.clone(),
        };
        match examiner.write_rightly(&grant).await {
            Ok(()) if is_control => {
                controls += 1;
                deadline = Instant::now() + READY_WITHIN;
            }
            Ok(()) => return Ok(None),
            Err(Miss::Refused(seen)) if Instant::now() < deadline => {
                examiner.log.step(&format!("waiting: {seen}"));
                refusal = (!is_control).then_some(seen).or(refusal);
                sleep(RETRY_INTERVAL).await;
            }
            Err(Miss::Refused(seen)) => return Err(Miss::Wrong(Mistake::BundlesNotFollowed, seen)),
            Err(miss) => return Err(miss),
        }
    }
    Ok(refusal)
}
