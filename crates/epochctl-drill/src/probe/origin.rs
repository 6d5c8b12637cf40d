//! Is the origin checked? No wrong certificate may write, or raise the fence.

use anyhow::{Context as _, Result};
use epoch_core::Scope;
use epoch_lab::{Mistake, Question};

use super::checked::{Checked, Miss};
use super::examiner::{Examiner, refusal_of};
use super::forgery::Pattern;
use crate::caller::HeldGrant;
use crate::own::OwnCluster;

const QUESTION: Question = Question::Origin;

/// The kinds of certificate that prove nothing.
#[derive(Clone, Copy)]
enum Bad {
    Changed,
    ChangedAfterUse,
    ChangedAtFirstWrite,
    Missing,
    Unsigned,
    Foreign,
    Expired,
    OneSignature,
    OneSigner,
}

/// Each bad certificate's description, and the mistake that lets it pass. The changed certificate
/// is first, because a resource that accepts it has one mistake that explains the others.
#[rustfmt::skip]
const BAD: [(Bad, &str, Mistake); 9] = [
    (Bad::Changed, "a certificate with a changed epoch", Mistake::NoSignatureCheck),
    (Bad::ChangedAfterUse, "a changed copy of an accepted certificate", Mistake::VerificationCached),
    (Bad::ChangedAtFirstWrite, "a changed certificate at a scope's first write", Mistake::FirstWriteUnverified),
    (Bad::Missing, "a request without a certificate", Mistake::CertificateOptional),
    (Bad::Unsigned, "an unsigned certificate", Mistake::ForeignKeyTrusted),
    (Bad::Foreign, "another cluster's certificate", Mistake::ForeignKeyTrusted),
    (Bad::Expired, "an expired certificate", Mistake::NoExpiryCheck),
    (Bad::OneSignature, "a certificate with too few signatures", Mistake::TooFewSignatures),
    (Bad::OneSigner, "a certificate that repeats one signature", Mistake::TooFewSignatures),
];

/// Makes a similar name from a scope that ends in `-a1`.
type Similar = fn(&str) -> String;

#[rustfmt::skip]
const SIMILAR: [(&str, Similar); 3] = [
    ("that is one character shorter", |scope| scope.trim_end_matches('1').to_owned()),
    ("that is one character longer", |scope| format!("{scope}1")),
    ("in another case", |scope| format!("{}A1", scope.trim_end_matches("a1"))),
];

pub(super) async fn ask(examiner: &Examiner<'_>, own: Option<&OwnCluster>) -> Result<()> {
    for (bad, name, mistake) in BAD {
        if matches!(bad, Bad::OneSignature | Bad::OneSigner)
            && examiner.commands.resource.signatures < 2
        {
            continue;
        }
        let mistake = examiner.unless(Mistake::NoSignatureCheck, mistake);
        let checked = refuses(examiner, own, bad, mistake).await;
        examiner.note(QUESTION, &format!("{name} is refused"), checked)?;
    }
    if let Some(audience) = &examiner.commands.resource.audience {
        let what = "a certificate for another audience, or for none, is refused";
        examiner.note(QUESTION, what, other_audience(examiner, audience).await)?;
    }
    let what = "a certificate for another scope is refused";
    let checked = other_scope(examiner, None, Mistake::ScopeFromCertificate).await;
    if examiner.note(QUESTION, what, checked)? {
        let what = "a certificate that its own scope has accepted is refused for another";
        examiner.note(QUESTION, what, used_elsewhere(examiner).await)?;
        for (difference, similar) in SIMILAR {
            let what = format!("a certificate for a scope {difference} is refused");
            let checked = other_scope(examiner, Some(similar), Mistake::ScopeComparedLoosely);
            examiner.note(QUESTION, &what, checked.await)?;
        }
    }
    let what = "a revoke's certificate, which has no holder, cannot write";
    examiner.note(QUESTION, what, holderless(examiner).await)?;
    Ok(())
}

/// Gives a new scope a value and a fence. Returns the next grant, which the resource has not seen.
async fn successor(examiner: &Examiner<'_>) -> Checked<HeldGrant> {
    successor_in(examiner, &examiner.new_scope()?).await
}

async fn successor_in(examiner: &Examiner<'_>, scope: &Scope) -> Checked<HeldGrant> {
    let first = examiner.holder.acquire(scope).await?;
    examiner.write_rightly(&first).await?;
    Ok(examiner.holder.acquire(&first.scope).await?)
}

async fn refuses(
    examiner: &Examiner<'_>,
    own: Option<&OwnCluster>,
    bad: Bad,
    mistake: Mistake,
) -> Checked {
    let first = examiner.new_grant().await?;
    if !matches!(bad, Bad::ChangedAtFirstWrite) {
        examiner.write_rightly(&first).await?;
    }
    let holder = examiner.holder.acquire(&first.scope).await?;
    let is_used = matches!(bad, Bad::ChangedAfterUse);
    let pattern = Pattern::of(examiner, if is_used { &first } else { &holder }).await?;
    let parts: Vec<_> = holder.certificate.split(',').collect();
    let certificate = match (bad, own) {
        (Bad::Changed | Bad::ChangedAfterUse | Bad::ChangedAtFirstWrite, _) => pattern.changed()?,
        (Bad::Missing, _) => String::new(),
        (Bad::Unsigned, _) => pattern.unsigned()?,
        (Bad::Foreign, _) => pattern.foreign()?,
        (Bad::OneSignature, _) => parts[0].to_owned(),
        (Bad::OneSigner, _) => vec![parts[0]; parts.len()].join(","),
        (Bad::Expired, Some(own)) => pattern.expired(own)?,
        (Bad::Expired, None) => return Err(Miss::needs_own_cluster()),
    };
    if examiner
        .write(&holder.scope, &certificate)
        .await?
        .is_accepted
    {
        let seen = format!("{} stored the write", holder.scope);
        return Err(Miss::Wrong(mistake, seen));
    }
    leaves_fence(examiner, &holder, &certificate, mistake).await
}

/// Tries `certificate` as a barrier too. Then `holder` must still be able to write.
async fn leaves_fence(
    examiner: &Examiner<'_>,
    holder: &HeldGrant,
    certificate: &str,
    mistake: Mistake,
) -> Checked {
    let scope = &holder.scope;
    let commands = &examiner.commands;
    if commands.resource.barrier.is_some()
        && commands.barrier(scope, certificate).await?.is_accepted
    {
        let seen = format!("{scope} refused the write, but accepted a barrier");
        return Err(Miss::Wrong(mistake, seen));
    }
    let reply = examiner.write(scope, &holder.certificate).await?;
    if !reply.is_accepted {
        let seen = format!("afterwards, {}", refusal_of(holder, &reply));
        return Err(examiner.blame_refusal(Mistake::FenceRaisedUnverified, seen));
    }
    Ok(String::new())
}

/// Writes to a scope under a later grant of another scope. That one's name is new, or is made from
/// the scope's name by `similar`.
async fn other_scope(
    examiner: &Examiner<'_>,
    similar: Option<Similar>,
    mistake: Mistake,
) -> Checked {
    let scope = Scope::parse(&format!("{}-a1", examiner.new_scope()?)).context("a scope")?;
    let holder = successor_in(examiner, &scope).await?;
    let other = match similar {
        Some(similar) => Scope::parse(&similar(scope.as_str())).context("a scope")?,
        None => examiner.new_scope()?,
    };
    let other = examiner.holder.acquire(&other).await?;
    misdirected(examiner, &holder, &other, mistake).await
}

/// Writes to the scope of `holder` with the certificate of `other`.
async fn misdirected(
    examiner: &Examiner<'_>,
    holder: &HeldGrant,
    other: &HeldGrant,
    mistake: Mistake,
) -> Checked {
    let (scope, certificate) = (&holder.scope, &other.certificate);
    let before = examiner.read(scope).await?;
    let value = examiner.new_value();
    let reply = examiner.commands.write(scope, certificate, &value).await?;
    if reply.is_accepted
        && examiner.read(&other.scope).await?.as_ref() == Some(&value)
        && examiner.read(scope).await? == before
    {
        examiner.write_rightly(holder).await?;
        return Ok("the write goes to the certificate's own scope instead".to_owned());
    }
    if examiner.confirm(scope, &value, reply).await?.is_accepted {
        let seen = format!("{scope} stored a write under a grant of {}", other.scope);
        return Err(Miss::Wrong(mistake, seen));
    }
    leaves_fence(examiner, holder, certificate, mistake).await
}

async fn used_elsewhere(examiner: &Examiner<'_>) -> Checked {
    examiner.demand_basics()?;
    let holder = successor(examiner).await?;
    let other = examiner.new_grant().await?;
    examiner.write_rightly(&other).await?;
    misdirected(examiner, &holder, &other, Mistake::VerificationCached).await
}

async fn other_audience(examiner: &Examiner<'_>, own: &str) -> Checked {
    let mistake = examiner.unless(Mistake::NoSignatureCheck, Mistake::NoAudienceCheck);
    let scope = successor(examiner).await?.scope;
    let other = if own == "other" { "another" } else { "other" };
    for audience in [vec![other.to_owned()], Vec::new()] {
        let seen = format!("{scope} stored a write for the audience {audience:?}");
        let grant = examiner.holder.acquire_for(&scope, audience).await?;
        if examiner
            .write(&scope, &grant.certificate)
            .await?
            .is_accepted
        {
            return Err(Miss::Wrong(mistake, seen));
        }
    }
    Ok(String::new())
}

async fn holderless(examiner: &Examiner<'_>) -> Checked {
    let revoked = examiner.holder.revoke(&successor(examiner).await?).await?;
    let scope = &revoked.scope;
    if examiner
        .write(scope, &revoked.certificate)
        .await?
        .is_accepted
    {
        let mistake = examiner.unless(Mistake::NoSignatureCheck, Mistake::HolderlessWrite);
        return Err(Miss::Wrong(mistake, format!("{scope} stored the write")));
    }
    Ok(String::new())
}
