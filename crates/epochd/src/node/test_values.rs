//! Values and helpers that several unit tests share.

use std::time::Duration;

use epoch_core::OpenId;
use epoch_machine::commands::Open;
use epoch_machine::{Command, SessionKey, Ttl};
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

/// The seeds of a randomized test, and their number. They begin at `EPOCH_SEED` or at random, and
/// the variable `count_name` says how many there are.
pub(crate) fn seeds(count_name: &str, default: u64) -> (impl Iterator<Item = u64> + use<>, u64) {
    let setting = |name| Some(std::env::var(name).ok()?.parse::<u64>().expect("a number"));
    let first = setting("EPOCH_SEED").unwrap_or_else(rand::random);
    let count = setting(count_name).unwrap_or(default);
    ((0..count).map(move |n| first.wrapping_add(n)), count)
}
