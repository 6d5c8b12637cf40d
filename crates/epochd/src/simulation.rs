//! Whole clusters in one thread, from a seed.
//!
//! Nodes, openraft, the log, gRPC and the clients are real. Time, the network and the disks are
//! simulated. TLS and the checkpoint are left out.
//!
//! One real clock remains: h2 forgets a cancelled stream after a real second. That changes the order in
//! which the calls of a broken connection fail, so from then on a slow machine can take another path.
//!
//! - `scenario`, `draw`: what happens in a run, and how a seed chooses it. `random`: runs many seeds.
//! - `world`, `faults`, `outcome`: runs a scenario; its faults; what must hold after them.
//! - `process`, `network`, `cluster`: a process with its own runtime; connections; nodes and disks.
//! - `restore`: a new incarnation from a backup.
//! - `workers`: users of the client library. `history`: what happened, and the checks of the promises.
//! - `tenants`, `hoarder`, `probe`: clients that make single calls, through `caller`.
//! - `operations`, `model`, `ledger`: the tenants' calls, what they should do, and the comparison.
//! - `raft_rules`: Raft's own invariants. `grant_history`: the check of each node's history of grants.
//! - `planted`: for each planted bug, a scenario that finds it.

mod caller;
mod cluster;
mod draw;
mod faults;
mod grant_history;
mod history;
mod hoarder;
mod ledger;
mod model;
mod network;
mod operations;
mod outcome;
#[cfg(feature = "planted-bugs")]
mod planted;
mod probe;
mod process;
mod raft_rules;
mod random;
mod restore;
mod scenario;
mod tenants;
mod tests;
mod workers;
mod world;

pub(crate) use history::observe;
pub(crate) use process::panic_if_simulated;

/// As in the program.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Simulated time, in milliseconds since the run began.
type Millis = u64;

/// A machine: a node's id, or a worker's number from [`workers::FIRST`] on.
type MachineId = u64;
