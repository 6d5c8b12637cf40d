//! This file records what happens in a random run, as input for the checkers of the promises.

use std::collections::BTreeMap;

use epoch_core::{OpenId, RequestId, Scope, SessionId};
use epoch_lab::{
    AnsweredGrant, AppliedEntry, CommittedGrant, LoggedGrant, Violation, committed_before_seen,
    exactly_one, provenance, unique_and_rising,
};
use uuid::Uuid;

use crate::commands::{Acquire, AcquireMany};
use crate::tests::oracle::Transition;
use crate::{Command, GrantEvent, GrantEventKind, IssuedGrant, State, StateEvent};

#[derive(Debug, Default)]
pub(super) struct RunRecording {
    /// The clock of all records.
    tick: u64,
    /// When each acquire was first sent.
    first_sent: BTreeMap<(SessionId, Option<RequestId>, Scope), u64>,
    /// All answers, across rollbacks. The answer to a retry is recorded with the send time of the
    /// first try, because a rollback can make an ended grant current again.
    answered: Vec<AnsweredGrant>,
    /// All epochs that were granted, or used up by a revoke, across rollbacks, in the order of the
    /// log.
    applied: Vec<AnsweredGrant>,
    pub(super) surviving: SurvivingRecording,
}

/// The records that no rollback has undone.
#[derive(Debug, Clone, Default)]
pub(super) struct SurvivingRecording {
    answered: Vec<AnsweredGrant>,
    committed: Vec<CommittedGrant>,
    entries: Vec<AppliedEntry>,
}

impl RunRecording {
    fn now(&mut self) -> u64 {
        self.tick += 1;
        self.tick
    }

    /// Records that a command is sent, and returns the time.
    pub(super) fn sent(&mut self, command: &Command) -> u64 {
        let now = self.now();
        let (scopes, session, first_id) = match command {
            Command::Acquire(Acquire {
                wanted,
                session,
                request_id,
                ..
            }) => {
                for scope in crate::tests::random::scopes_of(wanted) {
                    let request = (*session, Some(*request_id), scope);
                    self.first_sent.entry(request).or_insert(now);
                }
                return now;
            }
            Command::AcquireMany(AcquireMany {
                scopes,
                session,
                request_id,
                ..
            }) => (scopes.iter(), session, request_id),
            _ => return now,
        };
        for (id, scope) in (first_id.get()..).zip(scopes) {
            let request = (*session, RequestId::new(id).ok(), scope.clone());
            self.first_sent.entry(request).or_insert(now);
        }
        now
    }

    /// Records an entry, with every epoch that its events report.
    pub(super) fn applied(&mut self, step: &Transition<'_>) {
        self.surviving.entries.push(AppliedEntry {
            index: step.entry.index,
            term: step.entry.leadership.term,
            leader: step.entry.leadership.node,
            commands: u32::try_from(step.outcomes.len()).unwrap(),
        });
        for event in step.events {
            if let StateEvent::Grant(event) = event {
                self.epoch_applied(step.after, event);
            }
        }
    }

    fn epoch_applied(&mut self, state: &State, event: &GrantEvent) {
        let session = match (event.kind, &event.who) {
            (GrantEventKind::Granted | GrantEventKind::Transferred, Some((_, session))) => *session,
            // A revoke uses up an epoch. Record that epoch as if it was granted to a session that
            // cannot exist.
            (GrantEventKind::Revoked, _) => SessionId {
                open_id: OpenId(Uuid::max()),
                index: event.cursor.index,
                offset: event.cursor.offset,
            },
            _ => return,
        };
        let grant = LoggedGrant {
            scope: event.scope.clone(),
            incarnation: state.incarnation(),
            epoch: event.epoch,
            session: session.hash(),
            request_id: event.request_id,
        };
        // If the grant has already ended within the same entry, the state no longer has its log
        // position.
        let current = state.held(&grant.scope);
        if let Some(IssuedGrant { position, .. }) =
            current.filter(|issued| issued.epoch == grant.epoch)
        {
            let committed = &mut self.surviving.committed;
            let grant = grant.clone();
            committed.push(CommittedGrant { grant, position });
        }
        let now = self.now();
        self.applied.push(AnsweredGrant {
            grant,
            sent: now,
            returned: now,
        });
    }

    /// Records a grant in an outcome. If the answer is lost, only its position is checked.
    pub(super) fn answered(&mut self, state: &State, grant: &IssuedGrant, sent: u64, lost: bool) {
        let issued = LoggedGrant {
            scope: grant.scope.clone(),
            incarnation: state.incarnation(),
            epoch: grant.epoch,
            session: grant.session.hash(),
            request_id: grant.request_id,
        };
        self.surviving.committed.push(CommittedGrant {
            grant: issued.clone(),
            position: grant.position,
        });
        if lost {
            return;
        }
        let mut answer = AnsweredGrant {
            grant: issued,
            sent,
            returned: self.now(),
        };
        self.surviving.answered.push(answer.clone());
        let request = (grant.session, grant.request_id, grant.scope.clone());
        answer.sent = self.first_sent.get(&request).copied().unwrap_or(sent);
        self.answered.push(answer);
    }

    /// Returns the time part of the highest epoch, across rollbacks.
    pub(super) fn highest_epoch_ms(&self) -> u64 {
        let epochs = self.applied.iter().map(|record| record.grant.epoch.get());
        epochs.max().unwrap_or(0) >> 10
    }

    pub(super) fn check(&self) -> Result<(), Violation> {
        for recording in [&self.surviving.answered, &self.answered, &self.applied] {
            unique_and_rising(recording)?;
        }
        let log: Vec<_> = self
            .applied
            .iter()
            .map(|record| record.grant.clone())
            .collect();
        committed_before_seen(&self.answered, &log)?;
        exactly_one(&self.surviving.answered)?;
        provenance(&self.surviving.committed, &self.surviving.entries)
    }
}
