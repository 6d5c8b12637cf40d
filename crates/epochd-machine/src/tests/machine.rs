//! This file has a state machine that a test drives one log entry at a time, and builders for its
//! inputs.

use epoch_core::{ClusterId, Epoch, Holder, Incarnation, OpenId, RequestId, SessionId};
use uuid::Uuid;

use super::consistent::consistent;
pub(super) use super::golden::{principal, scope};
use crate::commands::{Acquire, Close, Open, Release};
use crate::{
    Applied, Batch, Command, EntryId, GrantTerms, IssuedGrant, Leadership, Outcome, State,
    StateEvent, Ttl, Verb, Verbs, Wait, apply,
};

pub(super) const WALL_MS: u64 = 1_800_000_000_000;
pub(super) const LEADERSHIP: Leadership = Leadership { term: 3, node: 2 };

pub(super) fn epoch(number: u64) -> Epoch {
    Epoch::new(number).unwrap()
}

/// Parses a list such as `acquire,read`.
pub(super) fn verbs(names: &str) -> Verbs {
    let verbs = names.split(',').map(|name| Verb::parse(name).unwrap());
    Verbs::new(verbs).unwrap()
}

pub(super) fn empty_state() -> State {
    let cluster = Uuid::from_u128(1);
    let incarnation = Uuid::from_u128(2);
    State::new(ClusterId(cluster), Incarnation(incarnation), 5)
}

pub(super) struct TestMachine {
    pub(super) state: State,
    pub(super) index: u64,
    pub(super) leadership: Leadership,
    pub(super) wall_ms: u64,
    /// Whether batches carry `wall_ms`.
    pub(super) knows_time: bool,
    /// The events of the last entry.
    pub(super) events: Vec<StateEvent>,
    /// Whether to check the state after each entry, which is slow for large states.
    pub(super) checked: bool,
}

impl TestMachine {
    pub(super) fn new() -> Self {
        Self {
            state: empty_state(),
            index: 0,
            leadership: LEADERSHIP,
            wall_ms: WALL_MS,
            knows_time: true,
            events: Vec::new(),
            checked: true,
        }
    }

    pub(super) fn next_entry(&self, commands: Vec<Command>) -> (EntryId, Batch) {
        let leadership = self.leadership;
        let index = self.index + 1;
        let batch = Batch {
            leadership,
            wall_ms: self.knows_time.then_some(self.wall_ms),
            commands,
        };
        (EntryId { leadership, index }, batch)
    }

    pub(super) fn apply(&mut self, commands: Vec<Command>) -> Vec<Outcome> {
        let (entry, batch) = self.next_entry(commands);
        let Applied { outcomes, events } = apply(&mut self.state, entry, &batch).unwrap();
        self.index = entry.index;
        self.events = events;
        if self.checked {
            consistent(&self.state).unwrap();
        }
        outcomes
    }

    pub(super) fn one(&mut self, command: Command) -> Outcome {
        self.apply(vec![command]).remove(0)
    }

    pub(super) fn open(&mut self, open_id: u128) -> SessionId {
        let open = Command::Open(Open {
            open_id: OpenId(Uuid::from_u128(open_id)),
            holder: Holder::parse("agent").unwrap(),
            ttl: Ttl::from_ms(10_000).unwrap(),
            stall_limit: None,
            principal: None,
            holder_key: None,
            attempt: None,
        });
        match self.one(open) {
            Outcome::Opened { session, .. } => session,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn try_acquire(&mut self, name: &str, session: SessionId, id: u64) -> Outcome {
        self.one(Command::Acquire(Acquire {
            wanted: scope(name).into(),
            session,
            request_id: RequestId::new(id).unwrap(),
            terms: GrantTerms::default(),
            wait: Wait::default(),
            reissue: false,
        }))
    }

    pub(super) fn acquire(&mut self, name: &str, session: SessionId, id: u64) -> IssuedGrant {
        match self.try_acquire(name, session, id) {
            Outcome::Granted { grant, .. } => grant,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn release(&mut self, name: &str, session: SessionId, epoch: Epoch) -> Outcome {
        self.one(Command::Release(Release {
            scope: scope(name),
            session,
            epoch,
            unclaimed: false,
        }))
    }

    pub(super) fn close(&mut self, session: SessionId) -> Outcome {
        self.one(Command::Close(Close {
            session,
            stalled: false,
        }))
    }
}
