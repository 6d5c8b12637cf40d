//! Carries each session's last renewal time from one leader to the next, outside the Raft log.
//!
//! **Invariant: a recovered renewal time is never earlier than the last acknowledged one.** With an
//! earlier time, the new leader could expire a live holder's session. A later time, or none, is
//! always safe: the session only lives longer. So every doubt here is resolved toward "later".
//!
//! Giving every session a fresh TTL at each election would be safe too. But if elections came
//! faster than the TTL, a dead holder would keep its scopes for good. Hence this protocol:
//!
//! 1. **Replicate.** The leader acknowledges a keepalive only after a majority of the voters has
//!    stored the renewal.
//! 2. **Recover.** A new leader asks a majority. The two majorities share a node, so it learns of
//!    every acknowledged renewal. A node that has answered refuses earlier leaders from then on.
//! 3. **Restarts.** Renewals are stored in memory only, so the shared node may have forgotten them.
//!    It then reports when it restarted, and all sessions count as renewed at that time, unless
//!    another node can show that it missed no update until then.
//!
//! | Term | Meaning | On the wire |
//! | --- | --- | --- |
//! | update | One numbered message with renewals, from the leader to a voter. | `Note` |
//! | source | The leadership that sends updates, with the membership whose majority stores them. | `LeaseSource` |
//! | whole | Said of an update or a table that has the renewals of all sessions. | `whole` |
//! | filling | Receiving a whole table in pieces, when it is too large for one update. | `Fill` |
//! | recovery | A new leader's reading of the voters' tables, page by page. | `Recall`, `RecallMore` |
//!
//! The names on the wire are released, and stay. `Note` is unrelated to the history's signed notes.
//!
//! | File | Holds |
//! | --- | --- |
//! | `table.rs` | What one node stores, and which updates it accepts. |
//! | `sequence.rs` | Which updates a follower is sure to have. |
//! | `answers.rs` | Computing the renewal times from a majority's answers. |
//! | `replicate.rs`, `recover.rs` | The leader's calls for steps 1 and 2. |
//! | `service.rs` | The follower's side of both. |
//! | `messages.rs` | Conversions to and from the wire. |
//! | `source.rs` | What identifies a source, and how long it may be silent. |

mod answers;
mod messages;
mod recover;
mod replicate;
mod sequence;
mod service;
mod source;
mod table;
#[cfg(test)]
mod tests;

pub(crate) use self::recover::{RecoveredRenewals, RenewalRecovery};
pub(crate) use self::replicate::replicate_renewals;
pub(crate) use self::sequence::SentUpdates;
pub use self::service::RenewalServer;
pub(crate) use self::source::{RenewalSource, RenewalTimes, SILENCE_MAX};
pub(crate) use self::table::RenewalTable;
