//! Connections to peers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use epoch_core::NodeId;
use tonic::transport::{Channel, Endpoint};

use super::gossip::Gossip;
use super::identity::NodeIdentity;
use super::liveness::Liveness;
use super::outages::Outages;
use super::snapshots::SnapshotStore;
use crate::tls::{PeerConnector, PeerTls};

/// The largest message between nodes: what the log reads for one append, plus one entry.
pub(crate) const PEER_MESSAGE_BYTES_MAX: usize = 32 << 20;
/// How much of one call or answer may be in flight between nodes. Bulk data then never occupies a
/// slow network for long, and heartbeats get through: at 20 Mbit/s this takes 0.1 s.
pub(crate) const PEER_WINDOW_BYTES: u32 = 256 << 10;

/// A channel that accepts only `node` at the other end, and connects on first use. Fails if the
/// address does not parse.
pub(crate) fn connect(
    tls: &PeerTls,
    node: NodeId,
    address: &str,
    traffic: Traffic,
) -> Result<Channel, tonic::transport::Error> {
    let connector = PeerConnector::new(tls.clone(), node);
    let (interval, timeout) = traffic.keepalive();
    // The connector adds TLS.
    Ok(Endpoint::from_shared(format!("http://{address}"))?
        .initial_stream_window_size(PEER_WINDOW_BYTES)
        // Late answers to cancelled calls count as errors of the peer. By default 1,024 of them
        // close the connection, and with it all other forwarded calls.
        .http2_max_local_error_reset_streams(None)
        .http2_keep_alive_interval(interval)
        .keep_alive_timeout(timeout)
        .keep_alive_while_idle(true)
        .connect_with_connector_lazy(connector))
}

/// What a connection carries. Urgent messages never share a connection with bulk traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Traffic {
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
    /// The interval and time-out of HTTP/2 keepalives. A partition breaks a connection silently,
    /// and these detect it. Behind bulk data or thousands of simultaneous waits, an answer takes
    /// longer.
    fn keepalive(self) -> (Duration, Duration) {
        match self {
            Self::Peer | Self::Calls => (Duration::from_millis(250), Duration::from_millis(250)),
            Self::Bulk | Self::Waits => (Duration::from_millis(500), Duration::from_secs(2)),
        }
    }
}

/// Each channel with the address that it was made for.
type Channels = BTreeMap<(NodeId, Traffic), (String, Channel)>;

/// Connections to peers, and what their users share.
#[derive(Debug, Clone)]
pub(crate) struct Peers {
    pub(super) identity: NodeIdentity,
    pub(super) liveness: Liveness,
    pub(super) gossip: Gossip,
    pub(super) snapshots: SnapshotStore,
    pub(super) tls: PeerTls,
    pub(super) channels: Arc<Mutex<Channels>>,
    pub(super) outages: Outages,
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
        let channel = connect(&self.tls, node, address, traffic)?;
        channels.insert((node, traffic), (address.to_owned(), channel.clone()));
        Ok(channel)
    }
}
