//! The bench: starts epochd, etcd and PostgreSQL on this machine, gives them the same loads, and
//! reports the figures side by side.
//!
//! A [`Shape`] is one kind of load. Each shape is written once, against the traits in `system`.
//! [`Bench::run`] repeats the shapes and returns a [`Report`]. `epochctl bench` is the caller.
//!
//! | subject | files |
//! | --- | --- |
//! | A run | Its settings (`settings.rs`), and the order of its measurements (`runner.rs`). |
//! | The shapes | `shape.rs` lists them. `shapes.rs` calls the file in `shapes/` that measures each. `job_form.rs` lists the forms of a job. |
//! | The systems | `system.rs` has the traits that epochd and etcd implement in `system/`. PostgreSQL's lease table implements only those of `system/store.rs`. `rival.rs` names the rivals. |
//! | Python and TypeScript | `packages.rs` finds their packages, and runs the worker programs that are beside this folder. |
//! | Preparing a load | Unused scope names (`scopes.rs`), and many held scopes (`fill.rs`). |
//! | Measuring | `load.rs` measures a load, `probe.rs` times faults, and `saves.rs` counts the snapshots and state caches that nodes write. `machine.rs` and `platform.rs` read the kernel's counters. |
//! | The results | Kinds of figures (`figure.rs`), medians (`statistics.rs`), the JSON output (`report.rs`), and its scorecard, tables, plots and page (`report/`). |
//!
//! A new shape needs a file in `shapes/`, its variant in `shape.rs`, its call in `shapes.rs`, a figure
//! in the system tests' module `bench`, and a row on the manual's page "Bench".

mod figure;
mod fill;
mod job_form;
mod load;
mod machine;
mod packages;
mod platform;
mod probe;
mod report;
mod rival;
mod runner;
mod saves;
mod scopes;
mod settings;
mod shape;
mod shapes;
mod statistics;
mod system;

pub use packages::Packages;
pub use report::{Report, Setup, Table};
pub use runner::Bench;
pub use settings::{Calls, Settings};
pub use shape::Shape;
