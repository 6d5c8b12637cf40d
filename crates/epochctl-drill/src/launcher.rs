//! Starts throwaway servers on this machine, for the drills, the bench and the system tests.
//!
//! Each server has free loopback ports and a temporary folder, and stops when its value is dropped.
//!
//! Architecture invariant: drills run on operators' machines, so a node or gateway inherits none of
//! this process's settings. Those settings may name a real data folder, ledger or credential.
//!
//! | subject | files |
//! | --- | --- |
//! | A cluster of `epochd` processes | `cluster.rs`. `cluster/setup.rs` creates the nodes' folders, `cluster/process.rs` starts and harms the nodes, and `cluster/checks.rs` reads their logs and states. |
//! | Partitions and slow links | `proxy.rs`. `proxy/sockets.rs` finds the node that opened a connection. |
//! | A gateway | `gateway.rs` |
//! | PostgreSQL | `postgres.rs`, with its data (`postgres/data.rs`), process (`postgres/daemon.rs`), installation (`postgres/programs.rs`) and pooler (`postgres/pgbouncer.rs`). |
//! | Waiting for a condition | `wait.rs` |
//! | The host | Running a program (`command.rs`), free ports (`ports.rs`), data folders (`folder.rs`), and a process's state and memory (`procfs.rs`). |

mod cluster;
mod command;
pub mod folder;
pub mod gateway;
pub mod ports;
pub mod postgres;
pub mod procfs;
pub mod proxy;
pub mod wait;

pub use cluster::LocalCluster;
pub use command::{launched, stdout_of};
