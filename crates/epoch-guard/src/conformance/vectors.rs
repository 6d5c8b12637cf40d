//! The decision vectors, which every guard and [`epoch_core::decide`] must agree with.

use epoch_core::{Fence, Reason, Scope};

use super::harness::{
    ScopeWriter, SuiteRun, admitted, refused, replayed, same, superseded, within,
};
use super::issuer::SuiteIssuer;
use super::resource::{Answer, Failure, Request, State};

/// The decision vectors: a table of text whose header explains its columns.
const VECTORS: &str = include_str!("../../vectors/decisions.txt");

/// A scope that starts with a fence has already seen one write. This text is both the payload and
/// the intent id of that write.
const RECORDED: &str = "recorded";

/// One line of the table, with the fences of its first two columns.
struct DecisionVector {
    line: &'static str,
    fence: Option<Fence>,
    presented: Fence,
    other_scope: bool,
    /// The intent and revision columns, or `None` for a barrier.
    write: Option<(&'static str, &'static str)>,
    answer: Answer,
    raises: bool,
}

impl DecisionVector {
    fn all(issuer: &SuiteIssuer) -> Result<Vec<Self>, Failure> {
        let lines = VECTORS.lines();
        lines
            .filter(|line| !line.is_empty() && !line.starts_with('#'))
            .map(|line| Self::parse(issuer, line).map_err(within(line)))
            .collect()
    }

    fn parse(issuer: &SuiteIssuer, line: &'static str) -> Result<Self, Failure> {
        let columns: Vec<_> = line.split_whitespace().collect();
        let [fence, certificate, intent, revision, verdict, after] = columns[..] else {
            return Err("not six columns".into());
        };
        let fence = (fence != "-").then(|| grant(issuer, fence)).transpose()?;
        let raises = match after {
            "raised" => true,
            "same" => false,
            _ => return Err("the last column is neither raised nor same".into()),
        };
        let answer = match verdict {
            "admit" => admitted("entry", u64::from(fence.is_some()) + 1),
            "replay" => replayed(RECORDED, 1),
            "advance" => Answer::Advanced { raised: raises },
            "EPOCH_SUPERSEDED+recorded" => superseded(true),
            reason => refused(Reason::parse(reason).ok_or("an unknown verdict")?),
        };
        Ok(Self {
            line,
            fence,
            presented: grant(issuer, certificate)?,
            other_scope: certificate.ends_with("+scope"),
            write: (intent != "barrier").then_some((intent, revision)),
            answer,
            raises,
        })
    }

    fn request(&self, issuer: &SuiteIssuer, scope: &Scope) -> Result<Request, Failure> {
        let suffix = if self.other_scope { "/other" } else { "" };
        let certified = Scope::parse(&format!("{scope}{suffix}"))?;
        let certificate = issuer.certificate(&certified, self.presented.clone())?;
        let writer = ScopeWriter::new(scope, certificate);
        let Some((intent, revision)) = self.write else {
            return Ok(writer.barrier());
        };
        let (id, payload) = match intent {
            "-" => (None, "entry"),
            "new" => (Some("new"), "entry"),
            "same" => (Some(RECORDED), RECORDED),
            "changed" => (Some(RECORDED), "entry"),
            _ => return Err("an unknown intent".into()),
        };
        let expected_revision = (revision != "-").then(|| revision.parse()).transpose()?;
        Ok(writer.write("entry", |write| {
            write.intent_id = id.map(str::to_owned);
            write.payload = payload.to_owned();
            write.expected_revision = expected_revision;
        }))
    }

    /// Brings a new scope to the vector's fence.
    fn prepare(&self, suite: &SuiteRun<'_>, scope: &Scope) -> Result<(), Failure> {
        let Some(fence) = &self.fence else {
            return Ok(());
        };
        let holder = ScopeWriter::new(scope, suite.issuer.certificate(scope, fence.clone())?);
        if fence.grant.is_some() {
            return suite.append(&holder, RECORDED, 1);
        }
        suite.append(&suite.writer(scope, 1)?, RECORDED, 1)?;
        let raised = Answer::Advanced { raised: true };
        suite.expect("the barrier", &holder.barrier(), &raised)
    }

    fn is_admitted(&self) -> bool {
        matches!(self.answer, Answer::Admitted { replayed, .. } if !replayed)
    }

    fn check(&self, suite: &SuiteRun<'_>, scope: &Scope) -> Result<(), Failure> {
        let line = self.line.split_whitespace().collect::<Vec<_>>().join(" ");
        suite.expect(&line, &self.request(&suite.issuer, scope)?, &self.answer)?;
        let raised = self.raises.then_some(&self.presented);
        let fence = raised.or(self.fence.as_ref());
        let before = self.fence.is_some().then_some(RECORDED);
        let entries = before
            .into_iter()
            .chain(self.is_admitted().then_some("entry"));
        let entries: Vec<_> = entries.map(str::to_owned).collect();
        let expected = State {
            fence: fence.map(|fence| (fence.incarnation, fence.epoch)),
            revision: u64::try_from(entries.len())?,
            entries,
        };
        same(&line, &suite.resource.read(scope)?, &expected)
    }
}

/// Parses a grant written as `incarnation/epoch/holder`. An optional suffix such as `+term` names a
/// field in which this grant differs from the grant without the suffix.
fn grant(issuer: &SuiteIssuer, text: &str) -> Result<Fence, Failure> {
    let (text, differs) = text.split_once('+').unwrap_or((text, ""));
    let [incarnation, epoch, holder] = text.split('/').collect::<Vec<_>>()[..] else {
        return Err("not incarnation/epoch/holder".into());
    };
    let mut fence = issuer.fence(epoch.parse()?, (holder != "-").then_some(holder))?;
    if incarnation == "2" {
        fence.incarnation = issuer.next_incarnation();
    }
    match differs {
        "" | "scope" => {}
        "hash" => fence.grant.as_mut().ok_or("no grant")?.hash.0[31] ^= 1,
        "group" => fence.position.group += 1,
        "term" => fence.position.term += 1,
        "leader" => fence.position.leader += 1,
        "index" => fence.position.index += 1,
        "offset" => fence.position.offset += 1,
        _ => return Err("an unknown part".into()),
    }
    Ok(fence)
}

/// Runs every vector against the resource.
pub(super) fn run(suite: &mut SuiteRun<'_>) -> Result<String, Failure> {
    let vectors = DecisionVector::all(&suite.issuer)?;
    let next = suite.issuer.next_incarnation();
    let is_next = |fence: &Fence| fence.incarnation == next;
    let mut after_restore = Vec::new();
    // If a vector left its scope unchanged, the next vector reuses it, because verifying a new
    // certificate can be slow.
    let mut unchanged: Option<(&Option<Fence>, Scope)> = None;
    for vector in &vectors {
        let fenced_later = vector.fence.as_ref().is_some_and(is_next);
        let scope = match unchanged.take() {
            Some((fence, scope)) if *fence == vector.fence => scope,
            _ if fenced_later => suite.scope()?,
            _ => {
                let scope = suite.scope()?;
                vector.prepare(suite, &scope)?;
                scope
            }
        };
        if fenced_later || is_next(&vector.presented) {
            after_restore.push((vector, scope, fenced_later));
            continue;
        }
        vector.check(suite, &scope)?;
        unchanged = (!vector.raises && !vector.is_admitted()).then_some((&vector.fence, scope));
    }
    suite.restore()?;
    for (vector, scope, fenced_later) in after_restore {
        if fenced_later {
            vector.prepare(suite, &scope)?;
        }
        vector.check(suite, &scope)?;
    }
    Ok(format!("{} vectors", vectors.len()))
}

#[cfg(test)]
mod tests {
    use epoch_core::{
        Advance, IntentRecord, PayloadDigest, ProposedWrite, Refusal, Verdict, Verifier, decide,
        decide_advance,
    };

    use super::*;

    fn refusal(refusal: &Refusal) -> Answer {
        match refusal {
            Refusal::Superseded {
                intent_recorded, ..
            } => superseded(*intent_recorded),
            other => refused(other.reason()),
        }
    }

    /// Returns the answer of `decide`, and the value to which it raises the fence.
    fn decided(
        issuer: &SuiteIssuer,
        vector: &DecisionVector,
    ) -> Result<(Answer, Option<Fence>), Failure> {
        let scope = &Scope::parse("reports/note")?;
        let request = vector.request(issuer, scope)?;
        // A plain key set does not check incarnations, so that check is left to `decide`.
        let keys = issuer.bundle().bundle().keys().iter();
        let keys = keys.map(|key| key.key.clone()).collect();
        let token = request.certificate.ok_or("no certificate")?;
        let verifier = Verifier::new(issuer.pin().cluster, keys);
        let certificate = &verifier.verify(&token, issuer.now_s * 1_000)?;
        let fence = vector.fence.as_ref();
        let Some(write) = request.write else {
            return Ok(match decide_advance(scope, fence, certificate) {
                Advance::Raise(fence) => (Answer::Advanced { raised: true }, Some(fence)),
                Advance::Unchanged => (Answer::Advanced { raised: false }, None),
                Advance::Refuse(why) => (refusal(&why), None),
            });
        };
        let record = IntentRecord {
            payload: PayloadDigest::of(RECORDED.as_bytes()),
            outcome: Vec::new(),
            revision: 1,
        };
        let intent = write.intent()?;
        let revision = u64::from(fence.is_some());
        let decision = decide(&ProposedWrite {
            scope,
            fence,
            certificate,
            intent: intent.as_ref(),
            recorded: (write.intent_id.as_deref() == Some(RECORDED)).then_some(&record),
            expected_revision: write.expected_revision,
            revision,
        });
        let answer = match decision.verdict {
            Verdict::Admit => admitted("entry", revision + 1),
            Verdict::Replay(record) => replayed(RECORDED, record.revision),
            Verdict::Refuse(why) => refusal(&why),
        };
        Ok((answer, decision.raise))
    }

    #[test]
    fn decide_agrees_with_every_vector() -> Result<(), Failure> {
        let issuer = SuiteIssuer::new()?;
        let vectors = DecisionVector::all(&issuer)?;
        assert!(!vectors.is_empty());
        for vector in vectors {
            let raise = vector.raises.then(|| vector.presented.clone());
            let expected = (vector.answer.clone(), raise);
            same(vector.line, &decided(&issuer, &vector)?, &expected)?;
        }
        Ok(())
    }
}
