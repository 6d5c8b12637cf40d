//! Retries the channels that cannot connect, and reports their peers meanwhile.
//!
//! A channel connects only when a call is made on it. While its traffic takes a detour through another
//! connection (`network.rs`), the channel gets no calls. So this module sends pings on it, or the
//! detour would never end.

use epoch_core::NodeId;
use epoch_proto::raft::peer_service_client::PeerServiceClient;
use tokio::time::timeout;
use tonic::transport::Channel;

use crate::timing::{CONNECT_WITHIN, HANDSHAKE_WITHIN, UPKEEP_INTERVAL};
use crate::{Consensus, clock};

impl Consensus {
    /// Once a second, makes each failing channel try to connect. Never returns.
    pub(crate) async fn reconnect(&self) {
        loop {
            clock::next_tick(UPKEEP_INTERVAL).await;
            let failing = self.peers.failing_channels().into_iter();
            let pings = failing.map(|(peer, channel)| self.try_to_connect(peer, channel));
            futures::future::join_all(pings).await;
            self.report_failing_channels();
        }
    }

    async fn try_to_connect(&self, peer: NodeId, channel: Channel) {
        let mut client = PeerServiceClient::new(channel);
        let ping = client.ping(self.ping_request(peer, None));
        // Ignore the result: the channel itself records whether it has connected.
        drop(timeout(CONNECT_WITHIN + HANDSHAKE_WITHIN, ping).await);
    }

    fn report_failing_channels(&self) {
        let failing = self.peers.failing_channels().into_iter();
        let mut peers: Vec<_> = failing.map(|(peer, _)| peer).collect();
        peers.dedup();
        peers.retain(|peer| self.is_reachable(*peer));
        let known = std::mem::replace(&mut self.peers.reports.lock().cannot_connect, peers.clone());
        for peer in peers.iter().filter(|peer| !known.contains(peer)) {
            tracing::warn!(
                node = self.identity.me,
                peer,
                "no new connection to a peer can be opened, so all traffic shares an old one: check \
                 the firewall, the name servers and the open files"
            );
        }
    }
}
