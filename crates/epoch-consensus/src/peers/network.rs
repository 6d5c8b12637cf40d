//! Connections to peers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use epoch_core::NodeId;
use epoch_proto::raft::{Envelope, PingRequest, PingResponse, Reply};
use tonic::transport::{Channel, Endpoint};

use crate::Dialer;
use crate::peers::gossip::Gossip;
use crate::peers::identity::NodeIdentity;
use crate::peers::outages::Outages;
use crate::peers::progress::Progress;
use crate::peers::reports::Reports;
use crate::peers::streams::PeerStreams;
use crate::shared_protocol::SharedProtocol;
use crate::storage::log_status::LogStatus;
use crate::storage::snapshots::SnapshotStore;
use crate::timing::{BULK_KEEPALIVE, KEEPALIVE};

/// The largest message between nodes: what the log reads for one append, plus one entry.
pub const PEER_MESSAGE_BYTES_MAX: usize = 32 << 20;
/// How much of one call or answer may be in flight between nodes. Bulk data then never occupies a
/// slow network for long, and heartbeats get through: at 20 Mbit/s this takes 0.1 s.
pub const PEER_WINDOW_BYTES: u32 = 256 << 10;

/// A channel that accepts only `node` at the other end, and connects on first use. Fails if the
/// address does not parse.
pub(crate) fn connect(
    dialer: &dyn Dialer,
    node: NodeId,
    address: &str,
    traffic: Traffic,
) -> Result<Channel, tonic::transport::Error> {
    let (interval, timeout) = traffic.keepalive();
    // The dialer adds TLS.
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?
        .initial_stream_window_size(PEER_WINDOW_BYTES)
        // Late answers to cancelled calls count as errors of the peer. By default 1,024 of them
        // close the connection, and with it all other forwarded calls.
        .http2_max_local_error_reset_streams(None)
        .http2_keep_alive_interval(interval)
        .keep_alive_timeout(timeout)
        .keep_alive_while_idle(true);
    Ok(dialer.dial(node, endpoint))
}

/// What a connection carries. Urgent messages never share a connection with bulk traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Traffic {
    /// Consensus and pings.
    Peer,
    /// Snapshots and large appends.
    Bulk,
    /// Forwarded client calls, lease notes and cosigning.
    Calls,
    /// Forwarded acquires that wait in a queue.
    Waits,
}

impl Traffic {
    fn keepalive(self) -> (Duration, Duration) {
        match self {
            Self::Peer | Self::Calls => KEEPALIVE,
            Self::Bulk | Self::Waits => BULK_KEEPALIVE,
        }
    }
}

/// Each channel with the address that it was made for.
type Channels = BTreeMap<(NodeId, Traffic), (String, Channel)>;

/// Connections to peers, and what their users share.
#[derive(Debug, Clone)]
pub(crate) struct Peers {
    pub(crate) identity: NodeIdentity,
    pub(crate) protocol: SharedProtocol,
    pub(crate) reports: Reports,
    pub(crate) progress: Progress,
    pub(crate) log: LogStatus,
    pub(crate) gossip: Gossip,
    pub(crate) snapshots: SnapshotStore,
    pub(crate) dialer: Arc<dyn Dialer>,
    pub(crate) channels: Arc<Mutex<Channels>>,
    pub(crate) appends: Arc<PeerStreams<Envelope, Reply>>,
    pub(crate) pings: Arc<PeerStreams<PingRequest, PingResponse>>,
    pub(crate) outages: Outages,
}

impl Peers {
    /// The cached channel to a peer. Connects on first use. Fails if the address does not parse.
    pub(crate) fn channel(
        &self,
        node: NodeId,
        address: &str,
        traffic: Traffic,
    ) -> Result<Channel, tonic::transport::Error> {
        let mut channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((known, channel)) = channels.get(&(node, traffic))
            && known == address
        {
            return Ok(channel.clone());
        }
        let channel = connect(&*self.dialer, node, address, traffic)?;
        channels.insert((node, traffic), (address.to_owned(), channel.clone()));
        Ok(channel)
    }
}
