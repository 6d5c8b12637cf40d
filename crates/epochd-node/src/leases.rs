//! When a session, a wait and a lock delay end, and how these times survive a change of leader.
//!
//! | File | Holds |
//! | --- | --- |
//! | `table.rs`, `queues.rs`, `lock_delays.rs` | When each session, wait and lock delay ends. `deadlines.rs` orders such times. |
//! | `timers.rs` | Proposing these ends. |
//! | `keepalives.rs` | Confirming keepalives in batches. |
//! | `renewals.rs` | Renewal times that survive a failover. |
//! | `renewal_notes.rs`, `renewal_service.rs`, `renewal_messages.rs`, `note_sequence.rs` | Sending them; receiving them; their messages; which of those have arrived. |
//! | `recall.rs`, `takeover.rs` | How a new leader collects them, and builds its timers. |
//! | `pieces.rs` | The size of a piece of work. |

pub(crate) mod deadlines;
pub(crate) mod keepalives;
pub(crate) mod lock_delays;
pub(crate) mod note_sequence;
pub(crate) mod pieces;
pub(crate) mod queues;
pub(crate) mod recall;
pub(crate) mod renewal_messages;
pub(crate) mod renewal_notes;
pub(crate) mod renewal_service;
pub(crate) mod renewals;
pub(crate) mod table;
pub(crate) mod takeover;
#[cfg(test)]
pub(crate) mod test_values;
pub(crate) mod timers;
