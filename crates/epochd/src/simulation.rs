//! Whole clusters in one thread, from a seed.
//!
//! Nodes, openraft, the log, gRPC and the clients are real. Time, the network and the disks are
//! simulated. TLS and the checkpoint are left out.
//!
//! - `scenario`: the faults that a seed draws.
//! - `world`: runs a scenario, a millisecond at a time.
//! - `process`, `network`, `cluster`: a process with its own runtime; connections; nodes and disks.
//! - `restore`: a new incarnation from a backup.
//! - `workers`: the clients. `history`: what happened, and the checks of the promises.
//! - `grant_history`: the check of each node's history of grants.
//! - `planted`: for each planted bug, a scenario that finds it.

mod cluster;
mod grant_history;
mod history;
mod network;
#[cfg(feature = "planted-bugs")]
mod planted;
mod process;
mod restore;
mod scenario;
mod tests;
mod workers;
mod world;

pub(crate) use history::observe;
pub(crate) use process::panic_if_simulated;

/// Simulated time, in milliseconds since the run began.
type Millis = u64;

/// A machine: a node's id, or a worker's number from [`workers::FIRST`] on.
type MachineId = u64;
