//! Are rightful holders accepted?

use std::time::Duration;

use anyhow::Result;
use epoch_core::{Epoch, Reason, Scope};
use epoch_lab::{Mistake, Question};
use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::checked::{Checked, Miss};
use super::examiner::{Examiner, refusal_of};
use super::forgery::Pattern;
use super::instances::Instance;
use crate::caller::{HeldGrant, refusal};
use crate::own::OwnCluster;

const QUESTION: Question = Question::Rightful;
/// How long a resource may take to start, or to learn new keys.
pub(super) const READY_WITHIN: Duration = Duration::from_secs(60);
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// A service is ready after it has accepted this many writes in a row. One write shows only that
/// one of its processes is.
const READY_WRITES: u32 = 8;
/// The length of the longest scopes in bytes, which is the most that a cluster grants.
const LONG_SCOPE_BYTES: usize = 512;
/// The number of holders that write twice. A store rounds about every second epoch up, so it
/// rounds all or none of these up in one run of 30,000.
const HOLDERS: usize = 16;
/// The number of pairs of neighbouring epochs.
const PAIRS: usize = 3;
/// The number of acquires that are sent at once, so that several are granted in one millisecond.
const BURST: usize = 16;
const BURSTS_MAX: usize = 20;

/// Writes to new scopes until `instance` is ready, for at most [`READY_WITHIN`].
pub(super) async fn write_once_ready(examiner: &Examiner<'_>, instance: Instance) -> Checked<()> {
    let deadline = Instant::now() + READY_WITHIN;
    let mut in_a_row = 0;
    while in_a_row < READY_WRITES {
        let grant = examiner.new_grant().await?;
        match examiner.write_rightly_at(instance, &grant).await {
            Ok(()) => in_a_row += 1,
            Err(Miss::Refused(seen)) if Instant::now() < deadline => {
                in_a_row = 0;
                examiner.log.step(&format!("waiting: {seen}"));
                sleep(RETRY_INTERVAL).await;
            }
            Err(miss) => return Err(miss),
        }
    }
    Ok(())
}

/// Returns whether the commands work at all.
pub(super) async fn first_write(examiner: &Examiner<'_>) -> Result<bool> {
    let written = match examiner.commands.resource.start {
        Some(_) => write_once_ready(examiner, Instance::First).await,
        None => examiner.write_rightly(&examiner.new_grant().await?).await,
    };
    let checked = match written {
        Err(Miss::Refused(seen)) => Err(Miss::Wrong(Mistake::NoFirstWrite, seen)),
        written => written.map(|()| String::new()),
    };
    examiner.note(QUESTION, "a holder's first write is stored", checked)
}

pub(super) async fn repeated_writes(examiner: &Examiner<'_>) -> Result<()> {
    let what = "each holder in turn can write several times";
    examiner.note(QUESTION, what, write_twice(examiner).await)?;
    Ok(())
}

async fn renewal(examiner: &Examiner<'_>) -> Checked {
    examiner.demand_basics()?;
    let grant = examiner.new_grant().await?;
    examiner.write_rightly(&grant).await?;
    let renewed = examiner.holder.certify(&grant).await?;
    // A request with the first certificate may still be on its way.
    for grant in [renewed, grant] {
        match examiner.write_rightly(&grant).await {
            Err(Miss::Refused(seen)) => return Err(Miss::Wrong(Mistake::RenewalRefused, seen)),
            written => written?,
        }
    }
    Ok(String::new())
}

/// Returns whether scopes are separate at all. Every later check assumes that.
pub(super) async fn separate_scopes(examiner: &Examiner<'_>) -> Result<bool> {
    let scopes = [examiner.new_scope()?, examiner.new_scope()?];
    let checked = kept_apart(examiner, scopes, Mistake::SharedFence).await;
    examiner.note(QUESTION, "each scope has its own fence and value", checked)?;
    Ok(!examiner.has(Mistake::SharedFence))
}

async fn write_twice(examiner: &Examiner<'_>) -> Checked {
    let scope = examiner.new_scope()?;
    let mut refusals = Vec::new();
    for _ in 0..HOLDERS {
        let grant = examiner.holder.acquire(&scope).await?;
        examiner.write_rightly(&grant).await?;
        if let Err(miss) = examiner.write_rightly(&grant).await {
            let Miss::Refused(seen) = miss else {
                return Err(miss);
            };
            // If a third write passes, the refusal did not come from the stored epoch.
            if examiner
                .write(&scope, &grant.certificate)
                .await?
                .is_accepted
            {
                return Err(Miss::Refused(seen));
            }
            refusals.push(seen);
        }
    }
    let mistake = match refusals.len() {
        0 => return Ok(format!("{HOLDERS} holders")),
        HOLDERS => Mistake::EqualEpochsRefused,
        _ => Mistake::RoundedEpoch,
    };
    let (count, first) = (refusals.len(), &refusals[0]);
    let seen = format!("{count} of {HOLDERS} holders could write only once; {first}");
    Err(Miss::Wrong(mistake, seen))
}

pub(super) async fn neighbours_and_scopes(
    examiner: &Examiner<'_>,
    own: Option<&OwnCluster>,
) -> Result<()> {
    let what = "epochs that differ by 1 are told apart";
    examiner.note(QUESTION, what, neighbours(examiner, own).await)?;
    let what = "a holder can write with a renewed certificate";
    examiner.note(QUESTION, what, renewal(examiner).await)?;
    for (difference, bytes_min, ends) in [
        ("case", 0, ["resume", "Resume"]),
        ("accent", 0, ["resume", "résumé"]),
        ("a trailing space", 0, ["resume", "resume "]),
        ("the last of 512 bytes", LONG_SCOPE_BYTES, ["a", "b"]),
    ] {
        let stem = format!("{}-", examiner.new_scope()?);
        let scope = |end: &str| {
            let filling = "x".repeat(bytes_min.saturating_sub(stem.len() + end.len()));
            Scope::parse(&format!("{stem}{filling}{end}"))
        };
        let scopes = [scope(ends[0])?, scope(ends[1])?];
        let what = format!("scopes that differ only in {difference} are kept apart");
        let checked = kept_apart(examiner, scopes, Mistake::MergedScopes).await;
        examiner.note(QUESTION, &what, checked)?;
    }
    Ok(())
}

/// Returns the last two grants of a scope, with epochs that differ by 1.
async fn neighbouring_grants(
    examiner: &Examiner<'_>,
    own: Option<&OwnCluster>,
) -> Checked<[HeldGrant; 2]> {
    // A grant seldom gets several signatures in the millisecond before its successor.
    if let Some(own) = own.filter(|_| examiner.commands.resource.signatures > 1) {
        let high = examiner.new_grant().await?;
        let epoch = Epoch::new(high.epoch.get() - 1).map_err(anyhow::Error::from)?;
        let pattern = Pattern::of(examiner, &high).await?;
        return Ok([
            pattern.signed(own, 0, |fence, _| fence.epoch = epoch)?,
            high,
        ]);
    }
    let scope = examiner.new_scope()?;
    examiner.holder.acquire(&scope).await?;
    for _ in 0..BURSTS_MAX {
        let burst = (0..BURST).map(|_| examiner.holder.acquire(&scope));
        let mut grants = Vec::new();
        for granted in join_all(burst).await {
            match granted {
                // Other nodes do not sign for a grant that has already ended.
                Err(error) if refusal(&error) == Some(Reason::EpochSuperseded) => {}
                granted => grants.push(granted?),
            }
        }
        grants.sort_by_key(|grant| grant.epoch);
        if let [.., low, high] = &grants[..]
            && high.epoch.get() - low.epoch.get() == 1
        {
            return Ok([low.clone(), high.clone()]);
        }
    }
    let why = "the cluster certified no two epochs within one millisecond";
    Err(Miss::Untested(why.to_owned()))
}

async fn neighbours(examiner: &Examiner<'_>, own: Option<&OwnCluster>) -> Checked {
    if examiner.cause_of_late_writes().is_some() {
        let why = "the resource does not tell distant epochs apart either";
        return Err(Miss::Untested(why.to_owned()));
    }
    for _ in 0..PAIRS {
        let [low, high] = neighbouring_grants(examiner, own).await?;
        // A resource that asks the cluster may refuse this write.
        examiner.write(&low.scope, &low.certificate).await?;
        let reply = examiner.write(&high.scope, &high.certificate).await?;
        if !reply.is_accepted {
            let seen = format!("after epoch {}, {}", low.epoch, refusal_of(&high, &reply));
            return Err(examiner.blame_refusal(Mistake::RoundedEpoch, seen));
        }
        examiner
            .write_late(&low, &high, Mistake::RoundedEpoch)
            .await?;
    }
    Ok(format!("{PAIRS} pairs"))
}

/// Checks that two scopes share neither a fence nor a value.
async fn kept_apart(
    examiner: &Examiner<'_>,
    [one, other]: [Scope; 2],
    mistake: Mistake,
) -> Checked {
    let lower = examiner.holder.acquire(&one).await?;
    let higher = examiner.holder.acquire(&other).await?;
    // A resource may allow only some names, or bring them into one form.
    let reply = examiner.write(&higher.scope, &higher.certificate).await?;
    if !reply.is_accepted {
        return Err(Miss::Skipped(refusal_of(&higher, &reply)));
    }
    let value = examiner.read(&higher.scope).await?;
    // Do not use `write`. Its read would find the other scope's value, and blame the refusal.
    let own = examiner.new_value();
    let write = examiner
        .commands
        .write(&lower.scope, &lower.certificate, &own);
    let reply = write.await?;
    let seen = if !reply.is_accepted {
        let refusal = refusal_of(&lower, &reply);
        format!("after a write to {}, {refusal}", higher.scope)
    } else if examiner.read(&higher.scope).await? != value {
        format!("a write to {} changed {}", lower.scope, higher.scope)
    } else {
        examiner.confirm(&lower.scope, &own, reply).await?;
        return Ok(String::new());
    };
    Err(Miss::Wrong(mistake, seen))
}
