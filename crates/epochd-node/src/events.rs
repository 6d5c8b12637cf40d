//! Delivering the events of applied entries to clients: [`watch`] for watches, and [`notices`] for a
//! session's own losses.

pub mod notices;
#[cfg(any(test, feature = "test-util"))]
pub(crate) mod test_events;
pub mod watch;
