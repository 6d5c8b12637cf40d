//! What the clients and resources saw during a run.

use epoch_core::{Certificate, Epoch, RequestId, SessionId};

use crate::observation::{Answer, Call, Event, Observation, Request};
use crate::record::AdmissionKind;

/// The observations of a run, in the order in which they were recorded.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Recording {
    /// The observations.
    pub observations: Vec<Observation>,
}

/// The start and end of one call, on a monotonic clock that all clients share.
#[derive(Debug, Clone, Copy)]
pub struct CallSpan {
    /// When the call was sent.
    pub sent_ns: u64,
    /// When the answer arrived.
    pub returned_ns: u64,
}

impl Recording {
    /// Records a successful acquire. The caller has verified the certificate.
    pub fn acquired(
        &mut self,
        certificate: &Certificate,
        session: SessionId,
        request_id: RequestId,
        span: CallSpan,
    ) {
        let event = Event::Call(Call {
            sent_us: span.sent_ns / 1_000,
            session: Some(session.hash()),
            request: Request::Acquire {
                scope: certificate.scope().clone(),
                request_id,
                waits: false,
            },
            answer: Answer::Granted {
                incarnation: certificate.incarnation(),
                epoch: certificate.epoch(),
                position: certificate.claims().position(),
                certificate_fault: None,
            },
        });
        let at_us = span.returned_ns / 1_000;
        self.observations.push(Observation { at_us, event });
    }

    /// Records a write or barrier that the resource admitted after all observations so far.
    pub fn admitted(&mut self, certificate: &Certificate, kind: AdmissionKind) {
        let event = Event::Admitted {
            resource: "the resource".to_owned(),
            kind,
            scope: certificate.scope().clone(),
            incarnation: certificate.incarnation(),
            epoch: certificate.epoch(),
        };
        let at_us = self.end_us();
        self.observations.push(Observation { at_us, event });
    }

    /// Adds another client's observations.
    pub fn append(&mut self, mut other: Self) {
        self.observations.append(&mut other.observations);
    }

    pub(crate) fn has_end(&self) -> bool {
        self.observations
            .last()
            .is_some_and(|last| last.event == Event::End)
    }

    /// Whether every call is recorded. The calls in flight are missing if the drill was
    /// interrupted, if one of its expectations failed, or if the file is cut off.
    pub(crate) fn is_whole(&self) -> bool {
        let is_surprise = |observation: &Observation| matches!(&observation.event, Event::Expected { instead, .. } if instead.is_some());
        self.has_end() && !self.observations.iter().any(is_surprise)
    }

    /// Every call, with the time at which it returned.
    pub fn calls(&self) -> impl Iterator<Item = (u64, &Call)> {
        calls(&self.observations)
    }

    /// Returns the time and the epoch of every successful acquire, repeats included.
    pub fn grants(&self) -> impl Iterator<Item = (u64, Epoch)> {
        self.calls().filter_map(|(at_us, call)| match call.answer {
            Answer::Granted { epoch, .. } => Some((at_us, epoch)),
            _ => None,
        })
    }

    /// The time of the latest observation.
    #[must_use]
    pub fn end_us(&self) -> u64 {
        self.observations
            .iter()
            .map(|observation| observation.at_us)
            .max()
            .unwrap_or(0)
    }

    /// Returns the start and end of each period with a fault. A fault that was never healed lasts
    /// to the end of the recording.
    #[must_use]
    pub fn faults(&self) -> Vec<(u64, u64)> {
        let mut spans = Vec::new();
        let mut since = None;
        for observation in &self.observations {
            match observation.event {
                Event::Fault { .. } => since = since.or(Some(observation.at_us)),
                Event::Healed { .. } => {
                    spans.extend(since.take().map(|from| (from, observation.at_us)))
                }
                _ => {}
            }
        }
        spans.extend(since.map(|from| (from, self.end_us())));
        spans
    }

    /// Returns the start and end of each interval between two successive grants.
    #[must_use]
    pub fn gaps(&self) -> Vec<(u64, u64)> {
        let mut times: Vec<_> = self.grants().map(|(at_us, _)| at_us).collect();
        times.sort_unstable();
        times
            .iter()
            .copied()
            .zip(times.iter().copied().skip(1))
            .collect()
    }

    /// The highest epoch that was granted.
    #[must_use]
    pub fn highest_epoch(&self) -> Option<Epoch> {
        self.grants().map(|(_, epoch)| epoch).max()
    }
}

pub(crate) fn calls(observations: &[Observation]) -> impl Iterator<Item = (u64, &Call)> {
    observations
        .iter()
        .filter_map(|observation| match &observation.event {
            Event::Call(call) => Some((observation.at_us, call)),
            _ => None,
        })
}
