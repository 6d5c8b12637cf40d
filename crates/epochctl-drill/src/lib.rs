//! Drills: faults on real processes, while clients work and record what they see. `epoch-lab` judges
//! the recording. The command line, its messages and the report call a recording a "history".
//!
//! [`DRILLS`] lists the drills, [`Drill::run`] runs one, and [`report::html`] draws the results.
//! `epochctl drill` and the system tests are the callers. [`launcher`] starts the processes.
//!
//! | subject | files |
//! | --- | --- |
//! | The drills | Their list (`drills.rs`) and their faults (`drills/`). |
//! | Their common frame | The steps of a run (`runner.rs`), its state (`run.rs`), its settings (`settings.rs`), and why it did not begin (`not_run.rs`). |
//! | The cluster | One that the drill starts and may harm (`own.rs`), or one in use (`running.rs`), which `lock.rs` gives to one drill at a time. `access.rs` connects to either. |
//! | The processes | `launcher.rs` starts throwaway clusters, gateways and PostgreSQL servers, for the system tests too. It lists its files. |
//! | The clients | `workers.rs` is the load generator, for the system tests too. `load.rs` runs it in a drill, and `caller.rs` makes and records each call. |
//! | Guarded resources | `resource.rs`, with SQLite, PostgreSQL and a gateway in `resource/`. |
//! | A user's resource | `probe.rs` is the drill `resource`, with a file for each question in `probe/`. `probe/commands.rs` runs the user's commands, `probe/instances.rs` has the runs of the service, and `probe/forgery.rs` makes certificates. |
//! | The evidence | `recorder.rs` collects it. `log_watch.rs` adds what was committed, and `listings.rs` each node's history of grants. |
//! | The report | `report.rs` and `report/timeline.rs` |
//!
//! A new drill needs a function in `drills/`, its row in `drills.rs`, its name in the system tests'
//! module `drills`, and a row on the manual's page "Drills".
#![cfg_attr(test, allow(clippy::indexing_slicing, reason = "tests may panic"))]

mod access;
mod caller;
mod drills;
pub mod launcher;
mod listings;
mod load;
mod lock;
mod log_watch;
mod not_run;
mod own;
mod probe;
mod recorder;
pub mod report;
mod resource;
mod run;
mod runner;
mod running;
mod settings;
pub mod workers;

pub use drills::{DRILLS, Drill};
pub use not_run::NotRun;
pub use running::RunningCluster;
pub use settings::{CredentialFile, Settings, Target, UserResource};
