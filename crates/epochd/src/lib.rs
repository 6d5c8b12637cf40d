//! One node of the cluster, and the commands that create and examine its data folder.
//!
//! - [`server`]: the listeners. [`tls`] and [`connections`] guard them.
//! - [`api`]: the RPCs, over gRPC and JSON, and the page for operators.
//! - [`node`]: what a node does besides [consensus](epoch_consensus): batching, leases, timers, signing keys.
//! - [`identity`]: login by the JWTs of outside issuers.
//! - [`watch`] and [`notices`]: events for watches and for keepalive streams.
//! - [`metrics`](mod@metrics) and [`traces`]: what monitoring systems get.
//! - [`offline`]: `init`, `join`, `restore`, `backup` and `inspect`.
//! - [`dev`]: a cluster in one process.
//! - [`drills`]: hidden switches for tests.
#![cfg_attr(test, allow(clippy::indexing_slicing, reason = "tests may panic"))]
#![allow(
    rustdoc::private_intra_doc_links,
    reason = "the map above is for those who read the code"
)]

mod addresses;
mod api;
mod backup_schedule;
mod catch_up;
mod connections;
pub mod dev;
pub mod drills;
pub mod fatal;
mod identity;
pub mod listen_addresses;
pub mod log;
mod metrics;
mod node;
mod notices;
pub mod offline;
mod pacer;
pub mod platform;
mod quotas;
mod seed;
pub mod server;
pub mod settings;
#[cfg(test)]
mod simulation;
mod tls;
mod token;
mod traces;
mod watch;

pub use epoch_consensus::Addresses;
use epoch_consensus::clock;
pub use identity::IssuerCredentials;
#[doc(hidden)]
pub use identity::fuzz_identity;
pub use tls::TlsFiles;
pub use traces::Collector;
