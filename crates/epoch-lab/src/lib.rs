//! Tools for tests and drills.
//!
//! A run is written down as plain records, and one function for each promise checks them. The
//! checkers do not know where the records come from, so the same ones judge the state machine's
//! random runs and the runs of real processes. A [`History`] has what the clients of such a run saw,
//! and [`Verdict::of`] judges it.
//!
//! | promise | checker |
//! | --- | --- |
//! | P1 unique and rising | [`unique_and_rising`] |
//! | P2 committed before seen | [`committed_before_seen`] |
//! | P3 exactly one | [`exactly_one`] |
//! | P4 provenance | [`provenance`] |
//! | P5 no late write | [`no_late_write`] |
//! | P6 no early loss | [`no_early_loss`] |

mod entry;
mod figures;
mod history;
mod judge;
mod listing;
pub mod planted;
mod promise;
mod record;
mod seeds;
mod verdict;

pub use entry::{Answer, Call, Entry, Event, LoggedKind, NodeState, Request, Start, seconds};
pub use figures::{Figures, Latency};
pub use history::{CallSpan, History, HistoryError};
pub use listing::{Compared, ListedGrant, RestoredBackup};
pub use promise::{
    Suspect, Violation, committed_before_seen, exactly_one, no_early_loss, no_late_write,
    provenance, unique_and_rising,
};
pub use record::{
    AdmissionKind, AdmittedWrite, AnsweredGrant, AppliedEntry, CommittedGrant, KeepaliveAck,
    LoggedGrant, ObservedExpiry,
};
pub use seeds::seeds;
pub use verdict::{Check, Verdict};
