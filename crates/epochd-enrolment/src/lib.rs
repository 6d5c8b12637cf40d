//! The code that `epochctl cluster form` shares with a node that waits to be enrolled: their messages,
//! the secret that authenticates the messages, and the issuing of a new cluster's certificates and
//! tokens. `epochd init` issues those with the same code.
//!
//! Architecture invariant: no message holds a secret. A node makes its private keys itself, and gets
//! only certificates for them. So what is delivered to one node is useless to a node with any other
//! disk.
//!
//! | File | Holds |
//! | --- | --- |
//! | `ticket.rs` | The command's secret, the nodes' ticket, and how each side proves its messages. |
//! | `messages.rs` | The requests and answers. |
//! | `key.rs`, `authority.rs`, `certificate.rs` | A private TLS key; issuing certificates; reading one. |
//! | `bundle_times.rs` | The flags for the times in a first trust bundle. |
//! | `secrets.rs` | Random bytes, and bearer tokens. |
//! | `git_ignore.rs` | The `.gitignore` of a folder with keys. |
//!
//! The command's side is the crate `epochctl-forming`, and the node's is `epochd::enrolment`.

mod authority;
mod bundle_times;
mod certificate;
pub mod git_ignore;
mod key;
pub mod messages;
pub mod secrets;
mod ticket;

pub use self::authority::{Authority, CERTIFICATE_DAYS, peer_uri};
pub use self::bundle_times::{BundleTimes, BundleTimesError};
pub use self::certificate::{Certificate, HostName, host_of};
pub use self::key::{IssueError, TlsKey};
pub use self::ticket::{FormingSecret, MessageError, Ticket, TicketError};

/// The most voters that a cluster can start with.
pub const FIRST_NODES_MAX: usize = 9;
