//! This module decides when sessions, waits and lock delays end, and carries these times across a
//! change of leader.
//!
//! **Invariant: no session expires sooner than one TTL after an acknowledged keepalive arrived,**
//! under this leader or any later one. A client counts its lease from when it sent that keepalive.
//! After an earlier expiry, the next worker would get the scope while the holder still trusts its
//! lease, and only the guard at the resource would keep the two apart.
//!
//! Sessions, waits and lock delays are rows of the replicated state. Their deadlines are not:
//! keepalives would outnumber all other log entries. The leader keeps the deadlines in memory, and
//! proposes a command when one passes. Every instant in this folder is a `Duration` on this node's
//! boot clock (`CLOCK_BOOTTIME`), which nobody can set and which runs on during a suspend.
//!
//! # The life of a lease
//!
//! 1. A keepalive arrives, and the leader moves the session's deadline (`table.rs`).
//! 2. The leader confirms its leadership, and replicates the renewal time to a majority. Only then
//!    does it acknowledge the keepalive (`keepalives.rs`).
//! 3. If the leader fails, its successor recovers the renewal times from a majority (`renewals/`),
//!    and builds its own deadlines from them (`takeover.rs`).
//! 4. When a deadline passes, the leader proposes the session's expiry (`timers.rs`).
//!
//! | File | Holds |
//! | --- | --- |
//! | `table.rs` | When each session expires; stall limits. |
//! | `queues.rs`, `waiting_calls.rs` | When each queued acquire times out or is abandoned; the calls that wait for one. |
//! | `lock_delays.rs` | When each lock delay ends. |
//! | `deadlines.rs` | The ordered set of deadlines under all three; pauses of the process. |
//! | `timers.rs` | The task that feeds them applied events, and proposes what is due. |
//! | `keepalives.rs` | The task that confirms keepalives in batches. |
//! | `renewals/` | Replicating and recovering renewal times. `renewals.rs` explains the protocol. |
//! | `takeover.rs` | How a new leader builds its timers. |
//! | `pieces.rs` | The bounds on one piece of work. |
//!
//! # Locks
//!
//! Lock the renewal table first, then the state, then one of the leases, queues and lock delays.
//! A leadership starts and stops serving under the renewal table's lock. So while a task holds it,
//! the timers stay those of one leadership.

mod deadlines;
pub(crate) mod keepalives;
pub(crate) mod lock_delays;
mod pieces;
pub(crate) mod queues;
pub(crate) mod renewals;
pub(crate) mod table;
pub(crate) mod takeover;
#[cfg(test)]
mod test_values;
pub(crate) mod timers;
pub(crate) mod waiting_calls;
