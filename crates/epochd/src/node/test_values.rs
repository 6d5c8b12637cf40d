//! Values and helpers that several unit tests share.

use std::time::Duration;

use epoch_core::{ClusterId, Incarnation, OpenId};
use epoch_machine::commands::Open;
use epoch_machine::{Command, SessionKey, State, Ttl};
use uuid::Uuid;

pub(crate) const SESSION: SessionKey = SessionKey {
    index: 7,
    offset: 0,
};

pub(crate) fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

pub(crate) fn s(s: u64) -> Duration {
    Duration::from_secs(s)
}

pub(crate) fn ttl(ms: u64) -> Ttl {
    Ttl::from_ms(ms).unwrap()
}

/// The command that opens a session.
pub(crate) fn open(open_id: u128, ttl_ms: u64, stall_limit: Option<Ttl>) -> Command {
    Command::Open(Open {
        open_id: OpenId(Uuid::from_u128(open_id)),
        holder: "agent".parse().unwrap(),
        ttl: ttl(ttl_ms),
        stall_limit,
        principal: None,
        holder_key: None,
    })
}

pub(crate) fn empty_state() -> State {
    let id = Uuid::from_u128;
    State::new(ClusterId(id(1)), Incarnation(id(2)), 0)
}
