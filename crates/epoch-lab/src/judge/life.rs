//! A `Life` is the part of a recording between two rollbacks. Within it, no request id or log
//! position repeats.

use std::collections::BTreeMap;

use epoch_core::{Incarnation, Position, RequestId};

use crate::observation::{Answer, Call, Event, LoggedKind, Observation, Request};
use crate::record::{AnsweredGrant, LoggedGrant};
use crate::recording::calls;

/// The observations between two rollbacks, indexed for the checkers. The grants have no request
/// ids, because the log's events have none.
pub(crate) struct Life<'a> {
    pub(super) observations: &'a [Observation],
    /// See [`Recording::is_whole`](crate::Recording::is_whole).
    pub(super) is_whole: bool,
    pub(super) answers: Vec<Received<'a>>,
    /// The grants, in the order of the log.
    pub(super) log: Vec<Logged>,
    /// The grants that ended by expiry.
    pub(super) expired: Vec<Logged>,
    /// The log index of each grant.
    pub(super) indexes: BTreeMap<LoggedGrant, u64>,
    /// The watched parts of the log: from an exclusive start to an exclusive end.
    watched: BTreeMap<(Incarnation, u64), u64>,
}

/// The answer to an acquire that was granted.
pub(super) struct Received<'a> {
    pub(super) grant: LoggedGrant,
    pub(super) request_id: RequestId,
    pub(super) sent_us: u64,
    pub(super) returned_us: u64,
    pub(super) position: Position,
    pub(super) certificate_fault: Option<&'a str>,
}

/// An event of the log.
pub(super) struct Logged {
    pub(super) grant: LoggedGrant,
    pub(super) index: u64,
    pub(super) seen_us: u64,
}

/// Where an answer's position is, compared with the watched parts of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Coverage {
    Watched,
    /// The position is between two watched parts. A watch loses events if all nodes that had those
    /// events restart.
    Gap,
    /// The position is before the first watched part or after the last. A drill acquires only while
    /// it watches.
    Outside,
}

impl<'a> Received<'a> {
    fn of((returned_us, call): (u64, &'a Call)) -> Option<Self> {
        let (
            Request::Acquire {
                scope, request_id, ..
            },
            Answer::Granted {
                incarnation,
                epoch,
                position,
                certificate_fault,
            },
        ) = (&call.request, &call.answer)
        else {
            return None;
        };
        Some(Self {
            grant: LoggedGrant {
                scope: scope.clone(),
                incarnation: *incarnation,
                epoch: *epoch,
                session: call.session?,
                request_id: None,
            },
            request_id: *request_id,
            sent_us: call.sent_us,
            returned_us,
            position: *position,
            certificate_fault: certificate_fault.as_deref(),
        })
    }
}

impl<'a> Life<'a> {
    pub(super) fn of(observations: &'a [Observation], is_whole: bool) -> Self {
        let mut log = Vec::new();
        let mut expired = Vec::new();
        let mut watched = BTreeMap::new();
        for observation in observations {
            match observation.event {
                Event::Logged {
                    kind,
                    incarnation,
                    index,
                    ref scope,
                    epoch,
                    session,
                } => {
                    let grant = LoggedGrant {
                        scope: scope.clone(),
                        incarnation,
                        epoch,
                        session,
                        request_id: None,
                    };
                    let events = match kind {
                        LoggedKind::Granted => &mut log,
                        LoggedKind::Expired => &mut expired,
                    };
                    events.push(Logged {
                        grant,
                        index,
                        seen_us: observation.at_us,
                    });
                }
                Event::Watched {
                    incarnation,
                    after,
                    before,
                } => {
                    let end = watched.entry((incarnation, after)).or_insert(before);
                    *end = before.max(*end);
                }
                _ => {}
            }
        }
        // Within an incarnation, events are sorted by log index. The incarnations stay in the order
        // in which they were recorded.
        for part in log.chunk_by_mut(|a, b| a.grant.incarnation == b.grant.incarnation) {
            part.sort_by_key(|logged| (logged.index, logged.grant.epoch));
        }
        Self {
            observations,
            is_whole,
            answers: calls(observations).filter_map(Received::of).collect(),
            indexes: log
                .iter()
                .map(|logged| (logged.grant.clone(), logged.index))
                .collect(),
            log,
            expired,
            watched,
        }
    }

    /// The answers, with their request ids.
    pub(super) fn answered(&self) -> Vec<AnsweredGrant> {
        let answered = |answer: &Received<'_>| AnsweredGrant {
            grant: LoggedGrant {
                request_id: Some(answer.request_id),
                ..answer.grant.clone()
            },
            sent: answer.sent_us,
            returned: answer.returned_us,
        };
        self.answers.iter().map(answered).collect()
    }

    /// Returns each answered or logged grant, with the time at which it was seen. Most grants
    /// appear twice: once from the answer, and once from the log.
    pub(super) fn grants(&self) -> impl Iterator<Item = (&LoggedGrant, u64)> {
        let answered = self
            .answers
            .iter()
            .map(|answer| (&answer.grant, answer.returned_us));
        answered.chain(
            self.log
                .iter()
                .map(|logged| (&logged.grant, logged.seen_us)),
        )
    }

    pub(super) fn coverage(&self, received: &Received<'_>) -> Coverage {
        let incarnation = received.grant.incarnation;
        let index = received.position.index;
        let here = (incarnation, index);
        let last = (incarnation, u64::MAX);
        match self.watched.range((incarnation, 0)..here).next_back() {
            Some((_, before)) if index < *before => Coverage::Watched,
            Some(_) if self.watched.range(here..=last).next().is_some() => Coverage::Gap,
            _ => Coverage::Outside,
        }
    }

    /// Whether all grants that clients received in this part of the recording lie outside the
    /// watched parts of the log.
    pub(crate) fn is_unwatched(&self) -> bool {
        !self
            .answers
            .iter()
            .any(|answer| self.coverage(answer) == Coverage::Watched)
    }
}
