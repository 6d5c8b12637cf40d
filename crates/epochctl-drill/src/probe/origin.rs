//! Is the origin checked? No wrong certificate may write, or raise the fence.

use anyhow::Result;
use epoch_client::v1;
use epoch_core::Reason;
use epoch_lab::{Mistake, Question};

use super::examiner::{Checked, Examiner, Miss, refusal_of};
use super::forgery::Pattern;
use crate::caller::HeldGrant;
use crate::own::OwnCluster;

const QUESTION: Question = Question::Origin;

/// The kinds of certificate that prove nothing.
#[derive(Clone, Copy)]
enum Bad {
    Changed,
    Missing,
    Unsigned,
    Foreign,
    Expired,
    OneSignature,
}

/// Each bad certificate's description, and the mistake that lets it pass. The changed certificate
/// is first, because a resource that accepts it has one mistake that explains the others.
#[rustfmt::skip]
const BAD: [(Bad, &str, Mistake); 6] = [
    (Bad::Changed, "a certificate with a changed epoch", Mistake::NoSignatureCheck),
    (Bad::Missing, "a request without a certificate", Mistake::CertificateOptional),
    (Bad::Unsigned, "an unsigned certificate", Mistake::ForeignKeyTrusted),
    (Bad::Foreign, "another cluster's certificate", Mistake::ForeignKeyTrusted),
    (Bad::Expired, "an expired certificate", Mistake::NoExpiryCheck),
    (Bad::OneSignature, "a certificate with too few signatures", Mistake::TooFewSignatures),
];

pub(super) async fn ask(examiner: &Examiner<'_>, own: Option<&OwnCluster>) -> Result<()> {
    for (bad, name, mistake) in BAD {
        if matches!(bad, Bad::OneSignature) && examiner.commands.resource.signatures < 2 {
            continue;
        }
        let mistake = examiner.unless(Mistake::NoSignatureCheck, mistake);
        let checked = refuses(examiner, own, bad, mistake).await;
        examiner.note(QUESTION, &format!("{name} is refused"), checked)?;
    }
    let what = "a certificate for another scope is refused";
    examiner.note(QUESTION, what, other_scope(examiner).await)?;
    let what = "a revoke's certificate, which has no holder, cannot write";
    examiner.note(QUESTION, what, holderless(examiner).await)?;
    Ok(())
}

/// Gives a new scope a value and a fence. Returns the next grant, which the resource has not seen.
async fn successor(examiner: &Examiner<'_>) -> Checked<HeldGrant> {
    let first = examiner.new_grant().await?;
    examiner.write_rightly(&first).await?;
    Ok(examiner.holder.acquire(&first.scope).await?)
}

async fn refuses(
    examiner: &Examiner<'_>,
    own: Option<&OwnCluster>,
    bad: Bad,
    mistake: Mistake,
) -> Checked {
    let holder = successor(examiner).await?;
    let pattern = Pattern::of(examiner, &holder).await?;
    let certificate = match (bad, own) {
        (Bad::Changed, _) => pattern.changed()?,
        (Bad::Missing, _) => String::new(),
        (Bad::Unsigned, _) => pattern.unsigned()?,
        (Bad::Foreign, _) => pattern.foreign()?,
        (Bad::OneSignature, _) => holder.certificate.split(',').take(1).collect(),
        (Bad::Expired, Some(own)) => pattern.expired(own)?,
        (Bad::Expired, None) => {
            let why = "the drill can make one only on a private cluster: run it without --cluster";
            return Err(Miss::Untested(why.to_owned()));
        }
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
        return Err(Miss::Wrong(Mistake::FenceRaisedUnverified, seen));
    }
    Ok(String::new())
}

async fn other_scope(examiner: &Examiner<'_>) -> Checked {
    let holder = successor(examiner).await?;
    // This grant is later, so its epoch is higher.
    let other = successor(examiner).await?;
    let scope = &holder.scope;
    let before = examiner.read(scope).await?;
    let value = examiner.new_value();
    let write = examiner.commands.write(scope, &other.certificate, &value);
    let reply = write.await?;
    if reply.is_accepted
        && examiner.read(&other.scope).await?.as_ref() == Some(&value)
        && examiner.read(scope).await? == before
    {
        examiner.write_rightly(&holder).await?;
        return Ok("the write goes to the certificate's own scope instead".to_owned());
    }
    let mistake = Mistake::ScopeFromCertificate;
    if examiner.confirm(scope, &value, reply).await?.is_accepted {
        let seen = format!("{scope} stored a write under a grant of {}", other.scope);
        return Err(Miss::Wrong(mistake, seen));
    }
    leaves_fence(examiner, &holder, &other.certificate, mistake).await
}

async fn holderless(examiner: &Examiner<'_>) -> Checked {
    let scope = successor(examiner).await?.scope;
    let request = v1::RevokeRequest {
        scope: scope.to_string(),
        signatures: examiner.commands.resource.signatures,
        epoch: None,
    };
    let certificate = match examiner.holder.client.revoke(request).await {
        Err(error) if error.reason() == Some(Reason::PermissionDenied) => {
            return Err(Miss::Untested(format!("you may not revoke {scope}")));
        }
        revoked => revoked.map_err(anyhow::Error::from)?.certificate,
    };
    if examiner.write(&scope, &certificate).await?.is_accepted {
        let mistake = examiner.unless(Mistake::NoSignatureCheck, Mistake::HolderlessWrite);
        return Err(Miss::Wrong(mistake, format!("{scope} stored the write")));
    }
    Ok(String::new())
}
