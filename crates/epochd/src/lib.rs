//! The program `epochd`: its command line and settings, and the wiring of a node to its listeners.
//!
//! | File | Holds |
//! | --- | --- |
//! | `main.rs` | The commands, signals and exit codes. |
//! | `settings.rs`, `settings/` | Flags, variables and the settings file. |
//! | `server.rs` | What the three listeners serve, and the shutdown. |
//! | `listeners.rs`, `listeners/` | Which addresses they use, and binding them. |
//! | `enrolment.rs`, `enrolment/` | A node with a ticket: waiting for a cluster, and answering `epochctl cluster form`. |
//! | `dev.rs`, `dev/` | A cluster in one process; its ports; the test fixtures' requests on standard input. |
//! | `offline.rs`, `offline/` | The commands that work on a data folder: `init`, `join`, `restore`, `backup` and `inspect`. |
//! | `log.rs`, `log/` | The log, which never waits for its reader. |
//! | `fatal.rs` | Ending the process when continuing would break a promise. |
//! | `platform.rs`, `platform/` | What differs between Linux and macOS; noticing a virtual machine's rollback. |
//! | `drills.rs` | Hidden switches for a wrong clock and a slow disk. |
//! | `../docs/`, `../monitoring/`, `../packaging/` | The manual; the dashboard and alert rules; the Debian package's files, the Ansible play, the Helm chart and the Compose file. |
//!
//! The rest of the program is in these crates. Each imports only those further down. A log filter
//! matches by prefix, so `epochd=debug` covers them all.
//!
//! | Crate | Holds |
//! | --- | --- |
//! | [`epochd_api`] | The RPCs, over gRPC and JSON, and the page for operators. |
//! | [`epochd_node`] | What a node does on top of consensus: batching, leases, signing, logins, the history, metrics. |
//! | [`epochd_net`] | TLS, connections and their limits. |
//!
//! `tests/simulation` tests whole clusters from a seed.

pub mod dev;
pub mod drills;
pub mod enrolment;
pub mod fatal;
pub mod listeners;
pub mod log;
pub mod offline;
pub mod platform;
pub mod server;
pub mod settings;
