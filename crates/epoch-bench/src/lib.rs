//! The bench: starts epochd, etcd and PostgreSQL on this machine, gives them the same loads, and
//! reports the figures side by side.
//!
//! A [`Shape`] is one kind of load. Each is written once, against the traits in `system`.
//! [`Bench::run`] repeats the shapes and returns a [`Report`]. `epochctl bench` is the caller.

mod figure;
mod fill;
mod load;
mod machine;
mod platform;
mod probe;
mod report;
mod rival;
mod runner;
mod saves;
mod scopes;
mod settings;
mod shapes;
mod statistics;
mod system;

pub use report::{Report, Setup, Table};
pub use runner::Bench;
pub use settings::{Calls, Settings};
pub use shapes::Shape;
