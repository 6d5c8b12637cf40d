//! Values and helpers that several unit tests share.

use std::time::Duration;

use epochd_machine::{SessionKey, Ttl};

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
