//! The leader's handling of opens, keepalives and expiries, in place of the API.

use std::time::Duration;

use epoch_core::{Reason, RequestId, Scope, SessionId};
use epoch_machine::commands::{Acquire, Close, Expire};
use epoch_machine::{Command, GrantTerms, Leadership, Outcome, SessionKey, Ttl, Wait};

use super::PlantedLeaseBug;
use super::cluster::{CHECK_MS, DAY_MS, NodeAction, RIVAL, SimStep, index};
use super::world::{LeaseWorld, SimCall, SimRequest, SimResponse};
use crate::node::leases::{RenewError, Renewal};
use crate::node::test_values::open;

/// How much too early [`PlantedLeaseBug::ServerCountsEarly`] counts.
const TOO_EARLY: Duration = Duration::from_millis(700);

impl LeaseWorld {
    /// A request has arrived at a node.
    pub(super) fn serve(&mut self, node: usize, mut call: SimCall, now: Duration) {
        if let SimRequest::Stream = call.request {
            return self.reply(call, Ok(SimResponse::Stream));
        }
        let Some(leadership) = self.nodes[node].serving else {
            return match self.serving().map(index) {
                Some(leader) if self.faults.forwards => {
                    call.node = leader;
                    let in_ms = self.draw(20);
                    self.schedule(in_ms, SimStep::Arrive(call));
                }
                Some(_) | None => self.reply(call, Err(Reason::NoLeader)),
            };
        };
        call.arrived_ms = self.now_ms;
        match call.request {
            SimRequest::KeepAlive { id, progress } => {
                let renewed = self.renew(node, (id, progress), leadership, now);
                self.history.arrived(id, self.now_ms);
                let in_ms = self.draw(CHECK_MS);
                self.schedule(in_ms, SimStep::Check(call, leadership, (id, renewed)));
            }
            SimRequest::Open { .. } | SimRequest::Stream => {
                let in_ms = self.draw(self.faults.log_ms_max);
                self.schedule(in_ms, SimStep::Open(call, leadership, now));
            }
        }
    }

    /// Renews a lease as the API does.
    pub(super) fn renew(
        &mut self,
        node: usize,
        (id, progress): (SessionId, Option<u64>),
        leadership: Leadership,
        arrived: Duration,
    ) -> Result<Ttl, Reason> {
        let state = self.state.session(&id).ok_or(Reason::SessionExpired)?;
        let early = match self.plant {
            PlantedLeaseBug::ServerCountsEarly => TOO_EARLY,
            _ => Duration::ZERO,
        };
        let renewal = Renewal {
            ttl: state.ttl,
            stall_limit: state.stall_limit,
            progress,
            arrived: arrived - early,
        };
        let leases = &mut self.nodes[node].leases;
        match leases.renew(leadership, SessionKey::from(&id), renewal) {
            Ok(()) => Ok(renewal.ttl),
            Err(RenewError::NotLeader) => Err(Reason::NoLeader),
            Err(RenewError::Expiring) => Err(Reason::NoQuorum),
            Err(RenewError::Stalled) => Err(Reason::SessionStalled),
        }
    }

    /// Opens a session, grants it a scope, and queues the rival for that scope.
    pub(super) fn open(&mut self, call: SimCall, leadership: Leadership, arrived: Duration) {
        let SimRequest::Open {
            open_id,
            ttl,
            stall_limit,
        } = &call.request
        else {
            return;
        };
        // Not the client's random one, so that a run depends on its seed alone.
        let drawn = (self.open_ids.len() as u128 + 1) * 7_919;
        let open_id = *self.open_ids.entry(open_id.clone()).or_insert(drawn);
        let commands = vec![open(open_id, ttl.ms(), *stall_limit)];
        let applied = self.commit(leadership, commands);
        let outcome = applied.and_then(|applied| applied.outcomes.into_iter().next());
        let Some(Outcome::Opened {
            session, ttl, new, ..
        }) = outcome
        else {
            return self.reply(call, Err(Reason::NoQuorum));
        };
        if new {
            let scope = format!("tasks/{}", session.index);
            self.history.holds(session, &scope, ttl.ms(), self.now_ms);
            let commands = vec![
                acquire(&scope, session, 1, 0),
                acquire(&scope, RIVAL, session.index, DAY_MS),
            ];
            self.commit(leadership, commands);
        }
        // After the node has applied the event.
        let opened = NodeAction::Opened(call, session, leadership, arrived, new);
        self.schedule(1, SimStep::At(index(leadership), opened));
    }

    /// Proposes expiries, under the leadership whose leases ran out.
    pub(super) fn expire(&mut self, leadership: Leadership, sessions: Vec<SessionKey>) {
        let (fails, is_known) = (self.rarely(), !self.rarely());
        let expire = |session: &SessionKey| Command::Expire(Expire { session: *session });
        let commands = sessions.iter().map(expire).collect();
        let done = !fails && self.commit(leadership, commands).is_some();
        let in_ms = self.draw(20);
        let describe = NodeAction::ExpirySettled(leadership, sessions, done && is_known);
        self.schedule(in_ms, SimStep::At(index(leadership), describe));
    }

    /// Somebody who knows the id of a session closes it.
    pub(super) fn close(&mut self) {
        let Some((leadership, id)) = self.leading.zip(self.history.any()) else {
            return;
        };
        self.history.closed(id);
        self.commit(leadership, vec![Command::Close(Close { session: id })]);
    }
}

fn acquire(scope: &str, session: SessionId, request_id: u64, wait_ms: u64) -> Command {
    Command::Acquire(Acquire {
        scope: scope.parse::<Scope>().unwrap(),
        session,
        request_id: RequestId::new(request_id).unwrap(),
        terms: GrantTerms::default(),
        wait: Wait::from_ms(wait_ms).unwrap(),
        reissue: false,
    })
}
