//! Runs a command and all its descendants only while a grant is held. This is the inside of
//! `epochctl run`, which adds the session, the messages and the exit codes.
//!
//! ```text
//! run                  stands in for the command: its caller signals it, and waits for it
//! ├─ sh, the witness   tells which signals went to the caller's whole process group
//! └─ epoch-watchdog    holds the scope, and ends the command if the scope is lost or `run` dies
//!    └─ the command    and all that it starts
//! ```
//!
//! The command stays in the caller's process group and session. So the terminal, job control and
//! pipelines work as they do without `run`. Only the watchdog leaves both, so that neither Ctrl-Z
//! nor a KILL to the group reaches it.
//!
//! In this module, `run` means the process that the caller has started. The watchdog is the same
//! program. With a grant, it creates a [`RunFolder`] and starts a [`ProcessTree`]. It then awaits
//! [`supervise()`], beside [`RunFolder::keep_current`] and [`refresh_certificate`].
//!
//! | Subject | File | Holds |
//! | --- | --- | --- |
//! | Processes | `stand_in.rs` | `run`. |
//! | | `witness.rs` | The witness. |
//! | | `link.rs` | How the watchdog is started, and the messages between the three. |
//! | Decisions | `supervise.rs` | Which event sends which signal to the command. |
//! | | `caller.rs` | What the caller has done to `run`: signalled, stopped or killed it. |
//! | | `grace.rs` | The time between TERM and KILL. |
//! | The command | `tree.rs` | How the watchdog starts and controls the command. |
//! | | `backstop.rs` | The KILL at the lease's end. |
//! | | `environment.rs` | The command's variables. |
//! | | `descendants.rs` | Finding and signalling all that the command has started. |
//! | | `lineage.rs` | Tracking the descendants on macOS, where orphans leave the tree. |
//! | | `open_calls.rs` | The gateway's wrappers, which are spared while a tool call is open. |
//! | Files | `folder.rs` | The run folder: certificate, trust bundles, lease and progress. |
//! | | `lease_deadline.rs` | The lease file, which `epochctl held` reads. |
//! | System | `signals.rs` | Catching this process's signals. |
//! | | `terminal.rs` | The terminal's modes. |
//! | | `platform.rs`, `platform/` | What differs between Linux and macOS. |

mod backstop;
mod caller;
mod descendants;
mod environment;
mod folder;
mod grace;
mod lease_deadline;
mod lineage;
mod link;
mod open_calls;
mod platform;
pub(crate) mod signals;
mod stand_in;
mod supervise;
mod terminal;
mod tree;
mod witness;

pub(crate) use self::caller::Caller;
pub(crate) use self::folder::{RunFolder, is_abandoned, refresh_certificate};
pub(crate) use self::grace::GracePeriod;
pub(crate) use self::lease_deadline::LeaseDeadline;
pub(crate) use self::link::WatchdogLink;
pub(crate) use self::stand_in::stand_in;
pub(crate) use self::supervise::{Intervention, supervise};
pub(crate) use self::tree::{ProcessTree, StartError};
