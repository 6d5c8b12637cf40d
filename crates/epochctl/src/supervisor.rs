//! Runs a command and all its descendants only while a grant is held. This is the inside of
//! `epochctl run`, which adds the session, the messages and the exit codes.
//!
//! ```text
//! run                  renews the lease, and decides when the command gets which signal
//! └─ epoch-watchdog    ends the command if `run` dies or the lease ends
//!    └─ the command    and all that it starts
//! ```
//!
//! In this module, `run` means the process of `epochctl run`. Its `main` must call
//! [`watchdog::main`] first, because the watchdog is the same program. With a grant, it creates a
//! [`RunFolder`] and starts a [`ProcessTree`]. It then awaits [`supervise()`], beside
//! [`RunFolder::keep_current`] and [`refresh_certificate`].
//!
//! | Subject | File | Holds |
//! | --- | --- | --- |
//! | Decisions | `supervise.rs` | Which event sends which signal to the command. |
//! | | `grace.rs` | The time between TERM and KILL. |
//! | Processes | `tree.rs` | How `run` starts and controls the watchdog and the command. |
//! | | `watchdog.rs` | The command's parent process. |
//! | | `link.rs` | The messages between `run` and the watchdog. |
//! | | `descendants.rs` | Finding and signalling all that the command has started. |
//! | | `lineage.rs` | Tracking the descendants on macOS, where orphans leave the tree. |
//! | | `open_calls.rs` | The gateway's wrappers, which are spared while a tool call is open. |
//! | Files | `folder.rs` | The run folder: certificate, trust bundles, lease and progress. |
//! | | `lease_deadline.rs` | The lease file, which `epochctl held` reads. |
//! | System | `signals.rs` | Catching this process's signals. |
//! | | `platform.rs`, `platform/` | What differs between Linux and macOS. |

mod descendants;
mod folder;
mod grace;
mod lease_deadline;
mod lineage;
mod link;
mod open_calls;
mod platform;
pub(crate) mod signals;
mod supervise;
mod tree;
pub(crate) mod watchdog;

pub(crate) use self::folder::{RunFolder, is_abandoned, refresh_certificate};
pub(crate) use self::grace::GracePeriod;
pub(crate) use self::lease_deadline::LeaseDeadline;
pub(crate) use self::supervise::{Intervention, supervise};
pub(crate) use self::tree::{ProcessTree, StartError};
