//! What the clients and one resource saw during a run.

use std::collections::BTreeSet;
use std::time::Duration;

use epoch_core::{Certificate, Epoch, RequestId, SessionId};

use crate::promise::{Violation, exactly_one, no_late_write, unique_and_rising};
use crate::record::{AdmissionKind, AdmittedWrite, AnsweredGrant, LoggedGrant};

/// The answers that any number of clients received, and the writes that one resource admitted.
#[derive(Debug, Clone, Default)]
pub struct History {
    answered: Vec<AnsweredGrant>,
    refused: usize,
    admitted: Vec<AdmittedWrite>,
}

/// The start and end of one call, on a monotonic clock that all clients share.
#[derive(Debug, Clone, Copy)]
pub struct CallSpan {
    /// When the call was sent.
    pub sent_ns: u64,
    /// When the answer arrived.
    pub returned_ns: u64,
}

impl History {
    /// Records a successful acquire. The caller has verified the certificate.
    pub fn acquired(
        &mut self,
        certificate: &Certificate,
        session: SessionId,
        request_id: RequestId,
        span: CallSpan,
    ) {
        self.answered.push(AnsweredGrant {
            grant: LoggedGrant {
                scope: certificate.scope().clone(),
                incarnation: certificate.incarnation(),
                epoch: certificate.epoch(),
                session,
                request_id: Some(request_id),
            },
            sent: span.sent_ns,
            returned: span.returned_ns,
        });
    }

    /// Records a refused acquire.
    pub fn refused(&mut self) {
        self.refused += 1;
    }

    /// Records a write or barrier that the resource admitted after all those recorded so far.
    pub fn admitted(&mut self, certificate: &Certificate, kind: AdmissionKind) {
        self.admitted.push(AdmittedWrite {
            scope: certificate.scope().clone(),
            incarnation: certificate.incarnation(),
            epoch: certificate.epoch(),
            kind,
        });
    }

    /// Adds another client's records.
    pub fn append(&mut self, mut other: Self) {
        self.answered.append(&mut other.answered);
        self.admitted.append(&mut other.admitted);
        self.refused += other.refused;
    }

    /// Checks the promises that can be judged from outside the cluster: P1, P3 and P5.
    ///
    /// # Errors
    /// The first broken promise.
    pub fn check(&self) -> Result<(), Violation> {
        unique_and_rising(&self.answered)?;
        exactly_one(&self.answered)?;
        no_late_write(&self.admitted)
    }

    /// The number of successful acquires, retries included.
    #[must_use]
    pub fn grants(&self) -> usize {
        self.answered.len()
    }

    /// The longest time between two successive grants, of those that returned before `until_ns`.
    /// The first gap starts at the last grant before `from_ns`.
    #[must_use]
    pub fn longest_gap(&self, from_ns: u64, until_ns: u64) -> Duration {
        let times = self.answered.iter().map(|answer| answer.returned);
        let mut times: Vec<_> = times.filter(|at| *at < until_ns).collect();
        times.sort_unstable();
        let gaps = times.iter().zip(times.iter().skip(1));
        let gaps = gaps.filter(|(_, next)| **next >= from_ns);
        Duration::from_nanos(gaps.map(|(one, next)| next - one).max().unwrap_or(0))
    }

    /// The highest epoch that was granted.
    #[must_use]
    pub fn highest_epoch(&self) -> Option<Epoch> {
        self.answered.iter().map(|answer| answer.grant.epoch).max()
    }

    /// The counts of grants, scopes and refusals, in one line.
    #[must_use]
    pub fn summary(&self) -> String {
        let scopes = self.answered.iter().map(|answer| &answer.grant.scope);
        let scopes = scopes.collect::<BTreeSet<_>>().len();
        let (grants, refused) = (self.grants(), self.refused);
        format!("{grants} grants in {scopes} scopes, {refused} refusals")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::promise::tests::{admitted, answer};

    /// A history of (epoch, request id, time of the answer).
    fn history(answers: &[(u64, u64, u64)]) -> History {
        let answer = |&(epoch, id, at)| answer("a", epoch, id, at..at);
        History {
            answered: answers.iter().map(answer).collect(),
            ..History::default()
        }
    }

    #[test]
    fn a_gap_starts_at_the_last_grant_before_the_interval() {
        let history = history(&[1, 501, 511, 541, 901].map(|at| (at, at, at)));
        assert_eq!(history.longest_gap(520, 900).as_nanos(), 30);
        assert_eq!(history.longest_gap(520, 902).as_nanos(), 360);
        assert_eq!(history.longest_gap(0, 900).as_nanos(), 500);
    }

    #[test]
    fn each_of_its_promises_is_checked() {
        let broken = |history: History| history.check().err().map(|found| found.promise);
        for (last, promise) in [
            ((6, 2, 40), None),
            ((6, 3, 40), Some("P1 unique")),
            ((4, 3, 40), Some("P1 rising")),
            ((7, 2, 40), Some("P3 exactly one")),
        ] {
            assert_eq!(broken(history(&[(5, 1, 10), (6, 2, 20), last])), promise);
        }
        let mut late = History::default();
        let write = |epoch| admitted("a", 1, epoch, AdmissionKind::Write);
        late.admitted.extend([write(6), write(5)]);
        assert_eq!(broken(late), Some("P5 no late write"));
    }
}
