//! The fencing decision. A guard runs it inside the resource's own atomic step.
//!
//! Invariant: a scope's fence never falls, and a write is admitted only under the grant that is at
//! the fence afterwards. Otherwise a paused holder could wake up and overwrite its successor's
//! work. The scope must come from the resource. If it were taken from the certificate, a valid
//! certificate for any scope would pass.
//!
//! The PostgreSQL guard repeats this decision in SQL. Change both together.

use std::cmp::Ordering;

use crate::certificate::Certificate;
use crate::fence::Fence;
use crate::id::{Epoch, Incarnation};
use crate::intent::{Intent, IntentRecord};
use crate::name::Scope;
use crate::refusal::Refusal;

/// One write, as a guard sees it inside its atomic step.
#[derive(Debug, Clone, Copy)]
pub struct ProposedWrite<'a> {
    /// The resource's scope. It must come from the resource, never from the certificate.
    pub scope: &'a Scope,
    /// The stored fence. `None` before the scope's first certificate.
    pub fence: Option<&'a Fence>,
    /// The caller's certificate.
    pub certificate: &'a Certificate,
    /// The caller's intent, if it gave one.
    pub intent: Option<&'a Intent>,
    /// The record stored under that intent id, if any.
    pub recorded: Option<&'a IntentRecord>,
    /// The revision that the write is based on, if the caller gave one.
    pub expected_revision: Option<u64>,
    /// The content's revision.
    pub revision: u64,
}

/// What to do with a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict<'a> {
    /// Perform the write, and record the intent with its outcome.
    Admit,
    /// The intent has already taken effect. Return the recorded outcome, and do not write.
    Replay(&'a IntentRecord),
    /// Do not write.
    Refuse(Refusal),
}

/// The verdict on a write, and the change to the fence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision<'a> {
    /// What to do with the write.
    pub verdict: Verdict<'a>,
    /// The new fence. Store it in the same atomic step, whatever the verdict.
    pub raise: Option<Fence>,
}

/// What to do with a barrier.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Advance {
    /// Store this fence.
    Raise(Fence),
    /// The same grant has already raised the fence.
    Unchanged,
    /// Do not change the fence.
    Refuse(Refusal),
}

/// Decides whether to admit a write.
///
/// The order of the checks matters. Scope and fence come first, so a superseded caller learns only
/// whether its own intent took effect. The replay check comes before the revision check, because
/// the write's first try has advanced the revision. A higher epoch raises the fence even if the
/// write is a replay, or is refused for its intent, its revision or a missing holder. Otherwise an
/// earlier holder could still write after the resource has seen the higher epoch.
#[must_use]
pub fn decide<'a>(write: &ProposedWrite<'a>) -> Decision<'a> {
    let certificate = write.certificate;
    let intent = write.intent;
    let actual = write.revision;
    // Without an intent, the record is irrelevant.
    let recorded = intent.and(write.recorded);
    let same_payload =
        |record: &IntentRecord| intent.is_some_and(|intent| intent.payload == record.payload);
    let raise = match decide_advance(write.scope, write.fence, certificate) {
        Advance::Raise(fence) => Some(fence),
        Advance::Unchanged => None,
        Advance::Refuse(mut refusal) => {
            if let Refusal::Superseded {
                intent_recorded, ..
            } = &mut refusal
            {
                *intent_recorded = recorded.is_some_and(same_payload);
            }
            let verdict = Verdict::Refuse(refusal);
            return Decision {
                verdict,
                raise: None,
            };
        }
    };
    let verdict = match (recorded, write.expected_revision) {
        _ if certificate.grant().is_none() => Verdict::Refuse(Refusal::Holderless),
        (Some(record), _) if same_payload(record) => Verdict::Replay(record),
        (Some(_), _) => Verdict::Refuse(Refusal::IntentReused),
        (None, Some(expected)) if expected != actual => {
            Verdict::Refuse(Refusal::RevisionDiffers { expected, actual })
        }
        (None, _) => Verdict::Admit,
    };
    Decision { verdict, raise }
}

/// Decides whether a barrier raises the fence. Accepts a holderless certificate too.
#[must_use]
pub fn decide_advance(scope: &Scope, fence: Option<&Fence>, certificate: &Certificate) -> Advance {
    let presented = certificate.fence();
    let stored = fence.map(|fence| FenceRank {
        incarnation: fence.incarnation,
        epoch: fence.epoch,
        // Position, holder and grant hash must all match.
        is_same_grant: fence == presented,
    });
    match rises(scope, stored, certificate) {
        Ok(true) => Advance::Raise(presented.clone()),
        Ok(false) => Advance::Unchanged,
        Err(refusal) => Advance::Refuse(refusal),
    }
}

/// What the ordering rule needs to know of a stored fence, in whichever form it is stored.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FenceRank {
    pub(crate) incarnation: Incarnation,
    pub(crate) epoch: Epoch,
    /// Whether the fence belongs to the presented certificate's grant.
    pub(crate) is_same_grant: bool,
}

/// The ordering rule. Returns true if the certificate is above the fence, and false if its own
/// grant is at the fence.
pub(crate) fn rises(
    scope: &Scope,
    fence: Option<FenceRank>,
    certificate: &Certificate,
) -> Result<bool, Refusal> {
    if certificate.scope() != scope {
        return Err(Refusal::ScopeDiffers {
            resource: scope.clone(),
            certificate: certificate.scope().clone(),
        });
    }
    let presented = certificate.fence();
    let Some(fence) = fence else {
        return Ok(true);
    };
    match presented.incarnation.cmp(&fence.incarnation) {
        Ordering::Greater => return Ok(true),
        Ordering::Less => {
            return Err(Refusal::IncarnationVoid {
                presented: presented.incarnation,
                fence: fence.incarnation,
            });
        }
        Ordering::Equal => {}
    }
    match presented.epoch.cmp(&fence.epoch) {
        Ordering::Greater => Ok(true),
        Ordering::Less => Err(Refusal::Superseded {
            presented: presented.epoch,
            fence: fence.epoch,
            intent_recorded: false,
        }),
        Ordering::Equal if fence.is_same_grant => Ok(false),
        Ordering::Equal => Err(Refusal::Forked {
            epoch: presented.epoch,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::*;
    use crate::{Holder, IntentId, PayloadDigest, Reason};

    /// Returns stored fences that differ from `presented`, each with the reason for which a
    /// resource with that fence refuses `presented`. The reason is `None` if the fence is lower
    /// than `presented`.
    fn fences(presented: &Fence) -> Vec<(Fence, Option<Reason>)> {
        let changed = |change: fn(&mut Fence)| {
            let mut fence = presented.clone();
            change(&mut fence);
            fence
        };
        let at = |number, epoch| Fence {
            incarnation: incarnation(number),
            ..fence(epoch, "other")
        };
        let forks: [fn(&mut Fence); 4] = [
            |fence| fence.position.offset += 1,
            |fence| fence.grant.as_mut().unwrap().holder = Holder::parse("other").unwrap(),
            |fence| fence.grant.as_mut().unwrap().hash.0[0] ^= 1,
            |fence| fence.grant = None,
        ];
        let mut fences = vec![
            (at(1, 41), None),
            (at(0, 43), None),
            (at(1, 43), Some(Reason::EpochSuperseded)),
            (at(2, 1), Some(Reason::IncarnationVoid)),
        ];
        fences.extend(forks.map(|fork| (changed(fork), Some(Reason::EpochForked))));
        fences
    }

    /// Checks the barrier, and every combination of intent, record and revision, against one fence.
    fn check(fence: Option<&Fence>, certificate: &Certificate, refusal: Option<Reason>) {
        let scope = &scope();
        let presented = certificate.fence();
        let raise = (refusal.is_none() && fence != Some(presented)).then(|| presented.clone());
        match decide_advance(scope, fence, certificate) {
            Advance::Refuse(why) => assert_eq!(Some(why.reason()), refusal),
            Advance::Raise(raised) => assert_eq!(Some(raised), raise),
            Advance::Unchanged => assert_eq!(fence, Some(presented)),
        }
        let record = IntentRecord {
            payload: PayloadDigest::of(b"same"),
            outcome: b"done".to_vec(),
            revision: 7,
        };
        let [same, other] = ["same", "other"].map(|payload| Intent {
            id: IntentId::parse("i-1").unwrap(),
            payload: PayloadDigest::of(payload.as_bytes()),
        });
        let replay = Verdict::Replay(&record);
        let reused = Verdict::Refuse(Refusal::IntentReused);
        for (expected_revision, as_new) in [
            (None, Verdict::Admit),
            (Some(8), Verdict::Admit),
            (
                Some(9),
                Verdict::Refuse(Refusal::RevisionDiffers {
                    expected: 9,
                    actual: 8,
                }),
            ),
        ] {
            for (intent, recorded, if_not_fenced) in [
                (None, None, &as_new),
                (None, Some(&record), &as_new),
                (Some(&same), None, &as_new),
                (Some(&same), Some(&record), &replay),
                (Some(&other), Some(&record), &reused),
            ] {
                let write = ProposedWrite {
                    scope,
                    fence,
                    certificate,
                    intent,
                    recorded,
                    expected_revision,
                    revision: 8,
                };
                let decision = decide(&write);
                assert_eq!(decision.raise, raise, "{write:?}");
                let Verdict::Refuse(why) = &decision.verdict else {
                    assert_eq!((&decision.verdict, refusal), (if_not_fenced, None));
                    assert!(presented.grant.is_some());
                    continue;
                };
                match refusal {
                    Some(reason) => assert_eq!(why.reason(), reason, "{write:?}"),
                    None if presented.grant.is_none() => assert_eq!(why, &Refusal::Holderless),
                    None => assert_eq!(&decision.verdict, if_not_fenced, "{write:?}"),
                }
                if let Refusal::Superseded {
                    intent_recorded, ..
                } = why
                {
                    assert_eq!(*intent_recorded, if_not_fenced == &replay, "{write:?}");
                }
            }
        }
    }

    #[test]
    fn every_combination_of_fence_intent_and_revision_follows_the_rules() {
        let presented = fence(42, "writer-b");
        let certificate = certificate(presented.clone());
        check(None, &certificate, None);
        check(Some(&presented), &certificate, None);
        for (fence, refusal) in fences(&presented) {
            check(Some(&fence), &certificate, refusal);
        }
    }

    #[test]
    fn a_holderless_certificate_raises_the_fence_but_never_writes() {
        let certificate = certificate(holderless(42));
        for fence in [None, Some(fence(41, "a")), Some(holderless(42))] {
            check(fence.as_ref(), &certificate, None);
        }
    }

    #[test]
    fn a_certificate_of_another_scope_is_refused() {
        for suffix in ["/Research-note", "/", "/research-note/", ""] {
            let other = Scope::parse(&format!("reports{suffix}")).unwrap();
            let claims = crate::Claims::new(cluster(), other, fence(42, "b"), validity()).unwrap();
            let certificate = Certificate::verified(claims, signing_key(1).id(), Vec::new());
            check(None, &certificate, Some(Reason::CertificateInvalid));
        }
    }
}
