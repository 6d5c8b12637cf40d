//! `epochctl cluster form`: makes the listed nodes the voters of one cluster.
//!
//! A run inspects the nodes, the key store and the cluster, takes one step, and inspects them
//! again. It remembers nothing in between. So it can be killed at any point, or run concurrently
//! with another run.
//!
//! Architecture invariants:
//! - **One key store forms one cluster, once.** Its formation record names the first nodes' keys, and
//!   only those disks ever get a bootstrap file that may begin a log.
//! - **A node id is bound to one disk's keys** in the store, before a certificate is issued for it.
//! - **Entries of the store are never changed, except for a CA's.** If two runs create the same entry,
//!   both continue with the value that was stored first. A CA's entry changes only if it still has
//!   the text that the run has read.
//! - **Unreachable never means empty.** A disk counts as lost when a waiting node answers in its place.
//!
//! | File | Holds |
//! | --- | --- |
//! | `goal.rs`, `run.rs` | What the operator asks for; the state that all steps share. |
//! | `form.rs`, `error.rs` | The loop, and the order of its steps; why it ends early. |
//! | `nodes.rs`, `survey.rs` | The calls to one node; what all listed nodes turn out to be. |
//! | `found.rs` | Forming a new cluster. |
//! | `servers.rs`, `peers.rs` | The certificates that clients verify, and those between nodes: renewing them, and moving them to a new CA. |
//! | `authorities.rs` | The two CAs in the store, and their successors. |
//! | `expiry.rs` | The certificates that are near their end, although the run has done all it can. |
//! | `cluster.rs` | Reaching a running cluster, and noticing that its majority is lost. |
//! | `decide.rs`, `decide/` | The next change of members, as a pure function. |
//! | `members.rs` | Making that change. |
//! | `signers.rs` | Retiring a lost disk's keys, and finding out which nodes sign. |
//! | `workers.rs` | Tokens and permissions for workers. |
//! | `store.rs`, `store/` | The key store: a folder, or Kubernetes Secrets. |
//! | `restart.rs`, `restart/` | `epochctl cluster restart-pods`, which upgrades the pods of the Helm chart. |
//! | `api_server.rs` | Calls to Kubernetes. |
//! | `entries.rs`, `records.rs` | Its keys and tokens; its records of what was done. |

mod api_server;
mod authorities;
mod cluster;
mod decide;
pub mod entries;
mod error;
mod expiry;
mod form;
mod found;
mod goal;
mod members;
mod nodes;
mod peers;
mod records;
mod restart;
mod run;
mod servers;
mod signers;
mod store;
mod survey;
mod workers;

pub use self::entries::CaKind;
pub use self::error::{FormError, Refusal};
pub use self::form::{Formed, form};
pub use self::goal::{Goal, Worker, WorkerError};
pub use self::restart::Restarter;
pub use self::run::Event;
pub use self::signers::SoleSigner;
pub use self::store::{KeyStore, StoreError};
