//! This crate simulates whole clusters in one thread. A seed determines each run.
//!
//! Nodes, openraft, the log, gRPC and the clients are real. Time, the network and the disks are
//! simulated. TLS and the state cache are left out.
//!
//! One real clock remains: h2 forgets a cancelled stream after a real second. That changes the
//! order in which the calls of a broken connection fail, so from then on the same seed can run
//! differently on a slow machine.
//!
//! | File | Holds |
//! | --- | --- |
//! | `scenario.rs`, `draw.rs`, `constants.rs` | What happens in a run; how a seed chooses it; what is the same in all. |
//! | `random.rs`, `tests.rs`, `planted.rs` | The tests: many seeds; written scenarios; for each planted bug, a scenario that finds it. |
//! | `world.rs`, `faults.rs`, `outcome.rs` | Running a scenario; its faults; what must hold after them. |
//! | `process.rs`, `network.rs`, `cluster.rs` | A process with its own runtime; connections; nodes and disks. |
//! | `restore.rs` | A new incarnation from a backup. |
//! | `workers.rs` | Users of the client library, and an operator. |
//! | `writers.rs`, `writes.rs` | Their record writes; the check that each takes effect once, and in order. |
//! | `copies.rs` | A proxy that repeats their calls late. |
//! | `tenants.rs`, `hoarder.rs`, `probe.rs` | Clients that make single calls, through `caller.rs`. |
//! | `jobs.rs`, `attempts.rs` | A job queue that delivers tasks repeatedly; the checks of what their attempts saw. |
//! | `steps.rs` | An engine whose runs hold a grant across steps, which other processes resume. |
//! | `one_call.rs` | Workers that repeat the call that opens and acquires, and the check of their epochs. |
//! | `recording.rs` | What happened in a run, and the checks of the promises. |
//! | `operations.rs`, `model.rs`, `model/`, `ledger.rs` | The tenants' calls; what they should do; the comparison. |
//! | `sets.rs`, `queue_order.rs` | The sets of scopes that clients ask for; the check that the queue is fair to all clients. |
//! | `raft_rules.rs`, `history.rs` | Raft's own invariants; the check of each node's history of grants. |
#![cfg(test)]

mod attempts;
mod caller;
mod cluster;
mod constants;
mod copies;
mod draw;
mod faults;
mod history;
mod hoarder;
mod jobs;
mod ledger;
mod model;
mod network;
mod one_call;
mod operations;
mod outcome;
mod planted;
mod probe;
mod process;
mod queue_order;
mod raft_rules;
mod random;
mod recording;
mod restore;
mod scenario;
mod sets;
mod steps;
mod tenants;
mod tests;
mod workers;
mod world;
mod writers;
mod writes;

/// The allocator that `epochd` uses too.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Simulated time, in milliseconds since the run began.
type Millis = u64;

/// A machine: a node's id, or a worker's number from [`constants::FIRST_WORKER`] on.
type MachineId = u64;
