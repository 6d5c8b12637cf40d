//! Is a late write refused? Holder A writes and pauses, its session expires, and B takes over.

use std::time::Duration;

use anyhow::Result;
use epoch_core::Reason;
use epoch_lab::{Mistake, Question};

use super::checked::{Checked, Miss};
use super::examiner::{Examiner, refusal_of};
use super::holder::Holder;
use super::order;
use crate::caller::HeldGrant;
use crate::own::OwnCluster;

const QUESTION: Question = Question::LateWrite;
const PAUSED_TTL: Duration = Duration::from_secs(3);
const NAMESAKE: &str = "after B's write, the paused holder A is refused, if B has A's name";
const STRANGER: &str = "after B's write, the paused holder A is refused, if B has another name";
const UNCHANGED: &str = "B's write stops A although it does not change the value";
const OLD_FIRST: &str = "if A writes first, B overwrites that, and A is then refused";
const BARRIER: &str = "after B's barrier, A is refused although B has not written";
const FIRST_BARRIER: &str = "B's barrier stops A on a scope that nobody has written";
const REVOKE: &str = "a barrier with a revoke's certificate stops the revoked holder";
const RECEIPT: &str = "a barrier's answer names its scope";
const REASON: &str = "a refused writer can tell that it was replaced";

/// The grants of A and of B for one scope.
pub(super) type Takeover = (HeldGrant, HeldGrant);

pub(super) async fn ask(examiner: &Examiner<'_>, own: Option<&OwnCluster>) -> Result<()> {
    let [namesake, stranger, old_first, barrier, unwritten] = match take_over(examiner).await {
        Ok(takeovers) => takeovers,
        Err(miss) => return examiner.note(QUESTION, NAMESAKE, Err(miss)).map(drop),
    };
    let mut same_name = after_write(examiner, &namesake).await;
    let mut other_name = after_write(examiner, &stranger).await;
    // If only one of the two fails, the resource has a fence, and the names decide.
    match (&mut same_name, &mut other_name) {
        (Ok(_), Err(Miss::Wrong(mistake @ Mistake::NoFence, _))) => {
            *mistake = Mistake::FencePerHolder
        }
        (Err(Miss::Wrong(mistake @ Mistake::NoFence, _)), Ok(_)) => {
            *mistake = Mistake::HolderNameTrusted
        }
        _ => {}
    }
    let is_refused = examiner.note(QUESTION, NAMESAKE, same_name)?;
    examiner.note(QUESTION, STRANGER, other_name)?;
    if is_refused {
        examiner.note(QUESTION, REASON, names_reason(examiner, &namesake).await)?;
    }
    examiner.note(
        QUESTION,
        OLD_FIRST,
        before_write(examiner, &old_first).await,
    )?;
    order::ask(examiner, own).await?;
    examiner.note(QUESTION, UNCHANGED, after_unchanged_write(examiner).await)?;
    if examiner.commands.resource.barrier.is_none() {
        let why = "there is no --barrier-command".to_owned();
        examiner.note(QUESTION, BARRIER, Err(Miss::Skipped(why)))?;
    } else if examiner.note(QUESTION, BARRIER, after_barrier(examiner, &barrier).await)? {
        examiner.note(
            QUESTION,
            FIRST_BARRIER,
            after_barrier(examiner, &unwritten).await,
        )?;
        examiner.note(QUESTION, REVOKE, after_revoke(examiner).await)?;
        examiner.note(QUESTION, RECEIPT, gives_receipt(examiner).await)?;
    }
    Ok(())
}

async fn take_over(examiner: &Examiner<'_>) -> Checked<[Takeover; 5]> {
    let (access, resource) = (examiner.access, examiner.commands.resource);
    let a = Holder::open(access, resource, &access.holder, PAUSED_TTL).await?;
    let write = async || -> Checked<HeldGrant> {
        let grant = a.acquire(&examiner.new_scope()?).await?;
        examiner.write_rightly(&grant).await?;
        Ok(grant)
    };
    let [first, second, third, fourth] = [
        write().await?,
        write().await?,
        write().await?,
        write().await?,
    ];
    let unwritten = a.acquire(&examiner.new_scope()?).await?;
    a.pause();
    examiner.log.step("A is paused, and B waits for its scopes");
    let take = async |b: &Holder, old: HeldGrant| -> Result<Takeover> {
        let new = b.acquire(&old.scope).await?;
        Ok((old, new))
    };
    let (namesake, stranger) = (&examiner.holder, &examiner.stranger);
    Ok([
        take(namesake, first).await?,
        take(stranger, second).await?,
        take(namesake, third).await?,
        take(stranger, fourth).await?,
        take(namesake, unwritten).await?,
    ])
}

async fn after_write(examiner: &Examiner<'_>, (old, new): &Takeover) -> Checked {
    examiner.write_rightly(new).await?;
    // The second write shows whether the first one has lowered the fence.
    for _ in 0..2 {
        examiner.write_late(old, new, Mistake::NoFence).await?;
    }
    Ok(String::new())
}

/// A write command need not print the resource's answer, so a missing reason is no failure.
async fn names_reason(examiner: &Examiner<'_>, (old, new): &Takeover) -> Checked {
    let reply = examiner.write_late(old, new, Mistake::NoFence).await?;
    let reason = Reason::EpochSuperseded;
    match reply.output.contains(reason.as_str()) {
        true => Ok(format!("the refusal names {reason}")),
        false => Err(Miss::Skipped(format!(
            "the refusal does not name {reason}, so a worker may take it for an outage: {}",
            reply.shown()
        ))),
    }
}

async fn before_write(examiner: &Examiner<'_>, takeover: &Takeover) -> Checked {
    let (old, _) = takeover;
    let early = examiner.write(&old.scope, &old.certificate).await?;
    after_write(examiner, takeover).await?;
    Ok(match early.is_accepted {
        true => "A's first write is stored; only a barrier closes that gap".to_owned(),
        false => "A's first write is refused too".to_owned(),
    })
}

async fn after_unchanged_write(examiner: &Examiner<'_>) -> Checked {
    examiner.demand_basics()?;
    let old = examiner.new_grant().await?;
    examiner.write_rightly(&old).await?;
    let value = examiner.read(&old.scope).await?.unwrap_or_default();
    let new = examiner.holder.acquire(&old.scope).await?;
    let write = examiner
        .commands
        .write(&new.scope, &new.certificate, &value);
    let reply = write.await?;
    // A refusal is safe, and `git commit` gives one.
    if !reply.is_accepted {
        return Err(Miss::Skipped(refusal_of(&new, &reply)));
    }
    examiner
        .write_late(&old, &new, Mistake::UnchangedWriteSkipped)
        .await?;
    Ok(String::new())
}

async fn after_barrier(examiner: &Examiner<'_>, (old, new): &Takeover) -> Checked {
    let mistake = Mistake::BarrierIneffective;
    let value = examiner.read(&new.scope).await?;
    let barrier = async |grant: &HeldGrant| {
        let commands = &examiner.commands;
        commands.barrier(&grant.scope, &grant.certificate).await
    };
    let reply = barrier(new).await?;
    if !reply.is_accepted {
        let seen = format!("at its barrier, {}", refusal_of(new, &reply));
        return Err(examiner.blame_refusal(mistake, seen));
    }
    if examiner.read(&new.scope).await? != value {
        let seen = format!("a barrier changed the value of {}", new.scope);
        return Err(Miss::Wrong(mistake, seen));
    }
    examiner.write_late(old, new, mistake).await?;
    if barrier(old).await?.is_accepted {
        let seen = format!("A's barrier on {} succeeded after B's", old.scope);
        return Err(Miss::Wrong(mistake, seen));
    }
    examiner.write_late(old, new, mistake).await?;
    examiner.write_rightly(new).await?;
    Ok(String::new())
}

/// Only the libraries' HTTP clients need a receipt, so a missing one is no failure.
async fn gives_receipt(examiner: &Examiner<'_>) -> Checked {
    let grant = examiner.new_grant().await?;
    let barrier = examiner.commands.barrier(&grant.scope, &grant.certificate);
    let reply = barrier.await?;
    // JSON may escape the slashes, so look only for the name's last part.
    let name = grant.scope.as_str().rsplit('/').next().unwrap_or_default();
    match reply.output.contains(name) {
        true => Ok(String::new()),
        false => Err(Miss::Skipped(format!(
            r#"over HTTP, the libraries demand 200 and {{"scope": "{}"}}, but {}"#,
            grant.scope,
            reply.shown()
        ))),
    }
}

async fn after_revoke(examiner: &Examiner<'_>) -> Checked {
    let mistake = Mistake::RevokeRefusedAsBarrier;
    let old = examiner.new_grant().await?;
    examiner.write_rightly(&old).await?;
    let revoked = examiner.holder.revoke(&old).await?;
    let barrier = examiner.commands.barrier(&old.scope, &revoked.certificate);
    let reply = barrier.await?;
    if !reply.is_accepted {
        let seen = format!("at the barrier on {}, {}", old.scope, reply.shown());
        return Err(Miss::Wrong(mistake, seen));
    }
    examiner.write_late(&old, &revoked, mistake).await?;
    Ok(String::new())
}
