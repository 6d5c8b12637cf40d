//! Tools for tests and drills.
//!
//! A run is written down as plain records, and one function for each promise checks them. The
//! checkers do not know where the records come from, so the same checkers judge the state machine's
//! random runs and the runs of real processes. A [`Recording`] holds what the clients of such a run
//! saw, and [`Verdict::of`] judges it.
//!
//! | promise | checker |
//! | --- | --- |
//! | P1 unique and rising | [`unique_and_rising`] |
//! | P2 committed before seen | [`committed_before_seen`] |
//! | P3 exactly one | [`exactly_one`] |
//! | P4 provenance | [`provenance`] |
//! | P5 no late write | [`no_late_write`] |
//! | P6 no early loss | [`no_early_loss`] |
//! | P7 the newest attempt wins | [`newest_attempt_wins`] |
//!
//! The command line, messages and the manual call a recording a drill's "history", and an observation
//! its "entry". In the code, "history" is the cluster's history of grants.
//!
//! | Subject | File | Holds |
//! | --- | --- | --- |
//! | Promises | `promise.rs`, `promise/attempts.rs`, `record.rs` | The checkers; the records that they take. |
//! | A recording | `observation.rs`, `listing.rs` | One line, with every kind of event; a grant as a node's history lists it. |
//! | | `recording.rs`, `recording_file.rs` | All observations of a run; reading and writing them. |
//! | Its judgement | `judge.rs`, `judge/` | From a recording to each promise's records. `judge/listings.rs` compares it with the nodes' history. |
//! | | `verdict.rs`, `verdict/coverage.rs` | Passed or failed, with the evidence; whether enough happened to pass. |
//! | | `figures.rs`, `compared.rs` | What the run measured; how much of the nodes' history it compared. |
//! | A user's resource | `question.rs`, `mistake.rs`, `verdict/questions.rs` | What the drill `resource` asks and finds; the mistakes that it can name; its answers. |
//! | Other tools | `planted.rs` | The list of bugs that a test build can switch on. |
//! | | `sample_grant.rs` | The claims of a certificate, for tests that have no cluster. |
//! | | `seeds.rs` | The seeds of randomized tests. |

mod compared;
mod figures;
mod judge;
mod listing;
mod mistake;
mod observation;
pub mod planted;
mod promise;
mod question;
mod record;
mod recording;
mod recording_file;
mod sample_grant;
mod seeds;
mod verdict;

pub use compared::Compared;
pub use figures::{Figures, Latency};
pub use listing::{ListedGrant, RestoredBackup};
pub use mistake::Mistake;
pub use observation::{
    Answer, Call, Event, LoggedKind, NodeState, Observation, Request, Start, seconds,
};
pub use promise::attempts::{Replacements, newest_attempt_wins};
pub use promise::{
    Suspect, Violation, committed_before_seen, exactly_one, no_early_loss, no_late_write,
    provenance, unique_and_rising,
};
pub use question::{Finding, Outcome, Question, RESOURCE_DRILL};
pub use record::{
    AdmissionKind, AdmittedWrite, AnsweredGrant, AppliedEntry, AttemptGain, AttemptSuccess,
    CommittedGrant, KeepaliveAck, LoggedGrant, ObservedExpiry,
};
pub use recording::{CallSpan, Recording};
pub use recording_file::{LineError, RecordingError};
pub use sample_grant::SampleGrant;
pub use seeds::seeds;
pub use verdict::{Check, QuestionVerdict, Verdict};
