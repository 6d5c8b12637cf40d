//! This crate is one node: [consensus](epochd_consensus), and what a node does on top of it. It
//! opens no listener. `epochd-api` uses a [`Node`] to answer calls, and the program `epochd` joins
//! the two crates.
//!
//! | Subject | File | Holds |
//! | --- | --- | --- |
//! | Start | `node.rs`, `start.rs` | [`Node`], which all tasks and handlers share; building it and spawning its tasks. |
//! | | `bootstrap.rs`, `bootstrap/join_token.rs`, `foundation.rs` | The file that says which node of which cluster a folder is; the join token; locking and reading the folder. |
//! | | `config.rs`, `program.rs` | The settings, and what else a node needs of its program. |
//! | Writes | `leader.rs` | Starting and ending service as leader; raising a low format first. |
//! | | `proposer.rs`, `proposer/turns.rs` | Batching commands into log entries; each connection's part of an entry, and the limits of that. |
//! | | `host.rs` | Where the events of an applied entry go. |
//! | Reads | `reads/leadership_checks.rs`, `reads/catch_up.rs` | Confirming the leadership; making any node's state current (Raft's read index). |
//! | Leases | `leases/` | Expiry of sessions, waits and lock delays; keepalives; renewals that survive a failover; a new leader's takeover. `leases.rs` lists its files. |
//! | Events | `events/watch.rs`, `events/notices.rs` | The ring of events for watches; notices for keepalive streams and loss streams. |
//! | | `pacer.rs` | When watches and keepalives coalesce. |
//! | Signing | `signing/keys.rs`, `signing/cosigning.rs` | The node's private keys; signing for peers. |
//! | | `signing/trust.rs`, `signing/signers.rs` | Renewing the trust bundle; which of its keys are lost. |
//! | History | `history/` | Pruning and checking it, fetching it from peers, signing its root, witnesses, and what rollbacks erased. `history.rs` lists its files. |
//! | Access | `access/gate.rs`, `access/denials.rs` | No write after its credential's removal; the latest denied calls. |
//! | | `login/` | Bearer tokens, and the JWTs of outside issuers. `login.rs` lists its files. |
//! | | `access/rate_limits.rs`, `access/quotas.rs` | Request rates; how many streams a node serves. |
//! | | `access/issuer_keys.rs`, `access/key_fetches.rs` | When the leader fetches the keys of JWT issuers; how its fetches went. |
//! | Operation | `monitoring/status.rs`, `monitoring/readiness.rs`, `monitoring/clock_status.rs` | The node's view of the cluster; the readiness check; the state of the clocks. |
//! | | `monitoring/metrics.rs`, `monitoring/principals.rs`, `monitoring/traces.rs` | The table of metrics; those of each principal; OTLP traces. |
//! | | `moves.rs` | Recording the addresses of nodes that were moved while stopped. |
//! | | `monitoring/record_room.rs`, `monitoring/task_room.rs`, `monitoring/disk_space.rs`, `monitoring/expiring_tokens.rs` | How full the limits on records and tasks, and the disks, are; which tokens expire soon. |
//! | | `backup_schedule.rs`, `detached.rs` | Scheduled backups; threads for a mount that may hang. |
//! | Tests | `planted.rs`, `bounds.rs` | The planted bugs of test builds; bounds that are tiny in tests. |
//!
//! # Invariants
//!
//! - **A node never starts empty by accident.** Its folder needs a bootstrap file from `init`, `join` or
//!   `restore` (`bootstrap.rs`).
//! - **A node signs only what it finds in its own state** (`signing/cosigning.rs`).
//! - **A key signs only after its bundle has been published for `max_age`,** and a leader grants
//!   only with a bundle (`leader.rs`).
//! - **The history is flushed before a state is stored** (`host.rs`), unless its disk fails or hangs.
//!   No grant waits for it, and its faults end no process.
//! - **No step grows with the state.** Each log entry, each message and each hold of a lock covers
//!   a bounded number of rows (`leases/pieces.rs`).
//! - **Time comes from [`epochd_consensus::clock`],** which drills distort and the simulation
//!   replaces.

pub mod access;
pub mod backup_schedule;
pub mod bootstrap;
mod bounds;
mod config;
mod detached;
pub mod events;
mod foundation;
mod history;
mod host;
mod leader;
mod leases;
pub mod login;
pub mod monitoring;
mod moves;
mod node;
mod pacer;
#[cfg(feature = "planted-bugs")]
mod planted;
mod program;
mod proposer;
pub mod reads;
mod signing;
mod start;

pub use self::access::denials::{Denial, Denials};
pub use self::access::gate::AccessGate;
pub use self::access::quotas::{BACKUPS_MAX, Quotas};
pub use self::access::rate_limits::Rates;
#[cfg(feature = "test-util")]
pub use self::bounds::use_tiny_bounds;
pub use self::config::{BackupSettings, HistorySettings, NodeConfig};
#[cfg(any(test, feature = "test-util"))]
pub use self::events::test_events::grant_event;
pub use self::foundation::Foundation;
pub use self::history::{HistoryServer, check_rollbacks_file};
#[cfg(feature = "test-util")]
pub use self::leader::try_to_serve;
pub use self::leases::renewals::RenewalServer;
pub use self::leases::table::{Leases, RenewError, Renewal};
pub use self::leases::waiting_calls::Attached;
pub use self::monitoring::metrics::{CallTimer, Metrics, Refusals};
pub use self::monitoring::readiness::Unready;
pub use self::monitoring::status::role;
pub use self::node::Node;
pub use self::program::Program;
pub use self::proposer::{ProposeError, Proposer, Source, Urgency, calls_worth_running};
pub use self::reads::leadership_checks::{CheckError, LeadershipChecks};
pub use self::signing::cosigning::{Cosigner, verified};
pub use self::signing::keys::{Keys, make_first_key, store_first_key, waiting_key};
