//! Messages to and from the other nodes.

pub(crate) mod client;
pub(crate) mod connect_tries;
pub(crate) mod gossip;
mod grpc_status;
pub(crate) mod identity;
pub(crate) mod link;
pub(crate) mod network;
pub(crate) mod outages;
pub(crate) mod outdated;
mod ping;
pub(crate) mod progress;
mod reconnect;
pub(crate) mod reports;
pub(crate) mod service;
pub(crate) mod snapshot_fetch;
pub(crate) mod snapshot_inbox;
pub(crate) mod snapshot_receive;
mod snapshot_send;
mod stalled;
pub(crate) mod streams;
