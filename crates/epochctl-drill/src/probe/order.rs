//! Does the epoch alone order the holders? In genuine grants, a higher epoch comes with a later
//! arrival, time and position, and mostly with the same signer and the same high bits. Each check
//! here takes one of these away. Most need certificates that the drill signs with its nodes' keys.

use anyhow::Result;
use epoch_core::Epoch;
use epoch_lab::{Mistake, Question};

use super::checked::{Checked, Miss};
use super::examiner::Examiner;
use super::forgery::Pattern;
use crate::caller::HeldGrant;
use crate::own::OwnCluster;

const QUESTION: Question = Question::LateWrite;
/// The distance between epochs here: about a second, which no rounding of 14 digits hides.
const APART: u64 = 1 << 20;
/// How much earlier than A's certificate the one of B is issued.
const EARLIER_S: u64 = 60;

pub(super) async fn ask(examiner: &Examiner<'_>, own: Option<&OwnCluster>) -> Result<()> {
    let what = "A is refused although the resource has never seen it";
    examiner.note(QUESTION, what, unseen(examiner).await)?;
    let what = "the holders' certificates can come from different nodes";
    // The other checks tell nothing if the resource refuses what the drill signs.
    if !examiner.note(QUESTION, what, signers(examiner, own).await)? {
        let what = "only the epoch orders the holders, with all of its bits";
        let why = "this needs the check before it to pass".to_owned();
        return examiner
            .note(QUESTION, what, Err(Miss::Untested(why)))
            .map(drop);
    }
    let what = "A is refused although its certificate is newer than B's, and later in the log";
    examiner.note(QUESTION, what, newer_certificate(examiner, own).await)?;
    let what = "A is refused although the low 32 bits of its epoch are higher";
    examiner.note(QUESTION, what, low_bits(examiner, own).await)?;
    Ok(())
}

/// Returns the pattern for certificates of a new scope.
async fn pattern<'a>(
    examiner: &Examiner<'_>,
    own: Option<&'a OwnCluster>,
) -> Checked<(Pattern, &'a OwnCluster)> {
    let own = own.ok_or_else(Miss::needs_own_cluster)?;
    examiner.demand_basics()?;
    let grant = examiner.new_grant().await?;
    Ok((Pattern::of(examiner, &grant).await?, own))
}

/// Lets `old` and `new` write in turn. Then the resource must refuse `old`.
async fn supersedes(
    examiner: &Examiner<'_>,
    old: &HeldGrant,
    new: &HeldGrant,
    mistake: Mistake,
) -> Checked<()> {
    examiner.write_rightly(old).await?;
    match examiner.write_rightly(new).await {
        Err(Miss::Refused(seen)) => {
            return Err(Miss::Wrong(
                mistake,
                format!("after epoch {}, {seen}", old.epoch),
            ));
        }
        written => written?,
    }
    examiner.write_late(old, new, mistake).await.map(drop)
}

async fn unseen(examiner: &Examiner<'_>) -> Checked {
    examiner.demand_basics()?;
    let old = examiner.new_grant().await?;
    let new = examiner.holder.acquire(&old.scope).await?;
    examiner.write_rightly(&new).await?;
    examiner.write_late(&old, &new, Mistake::WrongOrder).await?;
    Ok(String::new())
}

/// Each node signs for one holder. Everything else rises with the epoch. No epoch is the genuine one,
/// so a resource that asks the cluster refuses them all.
async fn signers(examiner: &Examiner<'_>, own: Option<&OwnCluster>) -> Checked {
    let (pattern, own) = pattern(examiner, own).await?;
    let (mut stored, mut refusals) = (Vec::new(), Vec::new());
    for (signer, step) in (0..own.ids().len()).zip(1..) {
        let epoch =
            Epoch::new(pattern.epoch().get() + step * APART).map_err(anyhow::Error::from)?;
        let grant = pattern.signed(own, signer, |fence, validity| {
            fence.epoch = epoch;
            fence.position.index += step;
            validity.issued_at_s += step;
            validity.expires_at_s += step;
        })?;
        match examiner.write_rightly(&grant).await {
            Ok(()) => stored.push(grant),
            Err(Miss::Refused(seen)) => refusals.push(seen),
            Err(miss) => return Err(miss),
        }
    }
    match (stored.split_last(), refusals.pop()) {
        (Some((new, olds)), None) => {
            for old in olds {
                examiner.write_late(old, new, Mistake::WrongOrder).await?;
            }
            Ok(String::new())
        }
        (Some(_), Some(seen)) => Err(Miss::Wrong(Mistake::OneKeyTrusted, seen)),
        (None, seen) => Err(Miss::Untested(format!(
            "the resource refuses what the drill signs with the nodes' keys. If it asks the \
             cluster whether a grant is current, turn that off for the drill; {}",
            seen.unwrap_or_default()
        ))),
    }
}

/// Skewed clocks and rolled-back disks cause such certificates.
async fn newer_certificate(examiner: &Examiner<'_>, own: Option<&OwnCluster>) -> Checked {
    let (pattern, own) = pattern(examiner, own).await?;
    let lower = Epoch::new(pattern.epoch().get() - APART).map_err(anyhow::Error::from)?;
    let old = pattern.signed(own, 0, |fence, validity| {
        fence.epoch = lower;
        fence.position.term += 1;
        fence.position.index += 1;
        validity.jti.replace_range(..8, "ffffffff");
    })?;
    let new = pattern.signed(own, 0, |_, validity| {
        validity.issued_at_s -= EARLIER_S;
        validity.expires_at_s -= EARLIER_S;
        validity.jti.replace_range(..8, "00000000");
    })?;
    supersedes(examiner, &old, &new, Mistake::WrongOrder).await?;
    Ok(String::new())
}

/// The low 32 bits of an epoch start anew every 70 minutes, and change their sign in between.
async fn low_bits(examiner: &Examiner<'_>, own: Option<&OwnCluster>) -> Checked {
    let (pattern, own) = pattern(examiner, own).await?;
    let wrap = ((pattern.epoch().get() >> 32) - 1) << 32;
    for turn in [wrap, wrap + (1 << 31)] {
        let at = |epoch| -> Result<HeldGrant> {
            let epoch = Epoch::new(epoch)?;
            pattern.signed(own, 0, |fence, _| fence.epoch = epoch)
        };
        let (old, new) = (at(turn - APART)?, at(turn + APART)?);
        supersedes(examiner, &old, &new, Mistake::RoundedEpoch).await?;
    }
    Ok(String::new())
}
