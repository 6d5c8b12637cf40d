//! What a client knows of its sessions and grants. Nothing here calls the cluster.
//!
//! The user's handles and the keepalive task, both in `session/`, share this state. It owns neither
//! of them, so dropping the last handle ends a session although the task still has its state.
//!
//! Log lines have targets under `epoch_client::session`, because users' filters name them.

pub(crate) mod background_closes;
pub(crate) mod certificate;
pub(crate) mod grant;
pub(crate) mod holding;
pub(crate) mod keepalive_handle;
pub(crate) mod lease;
mod listing;
pub(crate) mod open_sessions;
pub(crate) mod registry;
pub(crate) mod session;
pub(crate) mod step;
