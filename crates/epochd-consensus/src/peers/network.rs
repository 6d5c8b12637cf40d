//! Connections to peers, one for each kind of [`Traffic`].
//!
//! Invariant: heartbeats never queue behind bulk data or forwarded calls, as long as each kind can
//! connect. Otherwise a snapshot on a slow link would cost the leader its quorum.
//!
//! A kind that cannot connect takes a *detour*: it shares another kind's open connection.

use std::collections::BTreeMap;
use std::sync::Arc;

use epoch_core::NodeId;
use epoch_proto::raft::{Envelope, PingRequest, PingResponse, Reply};
use parking_lot::Mutex;
use tonic::transport::{Channel, Endpoint};

use crate::addresses::directory::SharedDirectory;
use crate::peers::gossip::Gossip;
use crate::peers::identity::NodeIdentity;
use crate::peers::outages::Outages;
use crate::peers::outdated::OutdatedPeers;
use crate::peers::progress::Progress;
use crate::peers::reports::Reports;
use crate::peers::streams::PeerStreams;
use crate::shared_protocol::SharedProtocol;
use crate::storage::log_status::LogStatus;
use crate::storage::snapshots::SnapshotStore;
use crate::timing::{BULK_KEEPALIVE, KEEPALIVE, Keepalive};
use crate::{ConnectTries, Dialer, plant};

/// The largest message between nodes: what the log reads for one append, plus one entry.
pub const PEER_MESSAGE_BYTES_MAX: usize = 32 << 20;
/// How much of one call or answer may be in flight between nodes. Bulk data then never occupies a
/// slow network for long, and heartbeats get through: at 20 Mbit/s this takes 0.1 s.
pub const PEER_WINDOW_BYTES: u32 = 256 << 10;

/// Returns a channel that connects on first use, and accepts only `node` at the other end. Fails if the
/// address does not parse.
pub(crate) fn connect(
    dialer: &dyn Dialer,
    node: NodeId,
    address: &str,
    traffic: Traffic,
    tries: ConnectTries,
) -> Result<Channel, tonic::transport::Error> {
    let Keepalive { interval, timeout } = traffic.keepalive();
    // The dialer adds TLS.
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?
        .initial_stream_window_size(PEER_WINDOW_BYTES)
        // Disable the limit on reset streams. Late answers to cancelled calls count towards it, and
        // by default 1,024 of them close the connection, along with all other forwarded calls.
        .http2_max_local_error_reset_streams(None)
        .http2_keep_alive_interval(interval)
        .keep_alive_timeout(timeout)
        .keep_alive_while_idle(true);
    Ok(dialer.dial(node, endpoint, tries))
}

/// What a connection carries. Each kind of traffic has its own connection, so that urgent messages
/// never wait behind others. If that connection cannot be opened, the traffic uses the connection of
/// [`Traffic::Peer`], or else that of [`Traffic::Calls`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Traffic {
    /// Consensus and pings.
    Peer,
    /// Snapshots and large appends.
    Bulk,
    /// Forwarded client calls, lease renewals and cosigning.
    Calls,
    /// Forwarded acquires that wait in a queue.
    Waits,
}

impl Traffic {
    fn keepalive(self) -> Keepalive {
        match self {
            Self::Peer | Self::Calls => KEEPALIVE,
            Self::Bulk | Self::Waits => BULK_KEEPALIVE,
        }
    }
}

#[derive(Debug)]
pub(crate) struct PeerChannel {
    /// The address that the channel connects to.
    address: String,
    channel: Channel,
    tries: ConnectTries,
}

type Channels = BTreeMap<(NodeId, Traffic), PeerChannel>;

/// Returns the channel to use in place of `own`, if `own` cannot connect.
fn detour<'a>(all: &'a Channels, node: NodeId, own: &PeerChannel) -> Option<&'a Channel> {
    plant!(StuckLeaderStays => return None);
    // Prefer these two kinds: they have the shortest keepalives, so they detect a broken connection
    // first.
    let kinds = [Traffic::Peer, Traffic::Calls].into_iter();
    let mut others = kinds.filter_map(|traffic| all.get(&(node, traffic)));
    let shared = others.find(|other| {
        own.tries.fails_while_connected(&other.tries) && other.address == own.address
    })?;
    Some(&shared.channel)
}

/// The channel that one kind of traffic currently uses to reach a peer.
#[derive(Debug)]
pub(crate) struct Route {
    pub(crate) channel: Channel,
    pub(crate) address: String,
    /// Whether the channel belongs to another kind of traffic. If so, do not open a long-lived stream
    /// on it: the stream would stay on that connection after the detour has ended.
    pub(crate) is_detour: bool,
}

/// The connections to the peers, and the state that the users of these connections share.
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
    pub(crate) directory: SharedDirectory,
    pub(crate) outages: Outages,
    pub(crate) outdated: OutdatedPeers,
}

impl Peers {
    /// Returns the cached channel to a peer. If that channel cannot connect, returns another kind of
    /// traffic's channel (a detour). The channel connects on first use. Fails if the address does not
    /// parse.
    pub(crate) fn route(
        &self,
        node: NodeId,
        address: &str,
        traffic: Traffic,
    ) -> Result<Route, tonic::transport::Error> {
        let mut channels = self.channels.lock();
        if let Some(own) = channels.get(&(node, traffic))
            && own.address == address
        {
            let detour = detour(&channels, node, own);
            return Ok(Route {
                channel: detour.unwrap_or(&own.channel).clone(),
                address: address.to_owned(),
                is_detour: detour.is_some(),
            });
        }
        let tries = ConnectTries::default();
        let channel = connect(&*self.dialer, node, address, traffic, tries.clone())?;
        let own = PeerChannel {
            address: address.to_owned(),
            channel: channel.clone(),
            tries,
        };
        channels.insert((node, traffic), own);
        Ok(Route {
            channel,
            address: address.to_owned(),
            is_detour: false,
        })
    }

    /// Returns the channels that cannot connect, and whose traffic therefore uses another connection.
    pub(crate) fn failing_channels(&self) -> Vec<(NodeId, Channel)> {
        let channels = self.channels.lock();
        let all = channels.iter().map(|((node, _), own)| (*node, own));
        let failing = all.filter(|(node, own)| detour(&channels, *node, own).is_some());
        failing
            .map(|(node, own)| (node, own.channel.clone()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the channels to node 2 after each has tried once to connect, in the given order.
    async fn tried(outcomes: &[(Traffic, Result<(), ()>)]) -> Channels {
        let mut all = Channels::new();
        for (traffic, outcome) in outcomes {
            let own = PeerChannel {
                address: "two:7610".to_owned(),
                channel: Endpoint::from_static("http://two:7610").connect_lazy(),
                tries: ConnectTries::default(),
            };
            let connect = || std::future::ready(outcome.map_err(|()| std::io::Error::other("no")));
            let result = own.tries.clone().run(connect).await;
            assert_eq!(result.is_ok(), outcome.is_ok());
            all.insert((2, *traffic), own);
        }
        all
    }

    #[tokio::test]
    async fn heartbeats_and_calls_share_whichever_of_their_connections_is_left() {
        for (open, failed) in [
            (Traffic::Peer, Traffic::Calls),
            (Traffic::Calls, Traffic::Peer),
        ] {
            let all = tried(&[(open, Ok(())), (failed, Err(()))]).await;
            assert!(detour(&all, 2, &all[&(2, failed)]).is_some());
            assert!(detour(&all, 2, &all[&(2, open)]).is_none());
            let all = tried(&[(failed, Err(())), (open, Ok(()))]).await;
            assert!(
                detour(&all, 2, &all[&(2, failed)]).is_none(),
                "it can connect again"
            );
        }
    }
}
