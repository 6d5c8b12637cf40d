//! Tools for tests and drills.
//!
//! A run is written down as plain records, and one function for each promise checks them. The
//! checkers do not know where the records come from, so the same ones judge the state machine's
//! random runs and the runs of real processes. A [`Recording`] has what the clients of such a run saw,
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

mod compared;
mod figures;
mod judge;
mod listing;
mod observation;
pub mod planted;
mod promise;
mod record;
mod recording;
mod recording_file;
mod sample_grant;
mod seeds;
mod verdict;

pub use compared::Compared;
pub use figures::{Figures, Latency};
pub use listing::{ListedGrant, RestoredBackup};
pub use observation::{
    Answer, Call, Event, LoggedKind, NodeState, Observation, Request, Start, seconds,
};
pub use promise::{
    Suspect, Violation, committed_before_seen, exactly_one, no_early_loss, no_late_write,
    provenance, unique_and_rising,
};
pub use record::{
    AdmissionKind, AdmittedWrite, AnsweredGrant, AppliedEntry, CommittedGrant, KeepaliveAck,
    LoggedGrant, ObservedExpiry,
};
pub use recording::{CallSpan, Recording};
pub use recording_file::{LineError, RecordingError};
pub use sample_grant::SampleGrant;
pub use seeds::seeds;
pub use verdict::{Check, Verdict};
