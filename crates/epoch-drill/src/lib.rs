//! Drills: faults on real processes, while clients work and record a history. `epoch-lab` judges it.
//!
//! [`DRILLS`] lists them, [`Drill::run`] runs one, and [`report::html`] draws the results.
//! `epochctl drill` and the system tests are the callers.
#![cfg_attr(test, allow(clippy::indexing_slicing, reason = "tests may panic"))]

mod caller;
mod drills;
mod listings;
mod load;
mod lock;
mod log_watch;
mod own;
mod recorder;
pub mod report;
mod resource;
mod run;
mod runner;
mod running;
pub mod workers;

pub use drills::{DRILLS, Drill};
pub use runner::{CredentialFile, NotRun, Settings, Target};
pub use running::RunningCluster;
