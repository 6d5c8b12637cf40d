//! Tries again to open the connections whose traffic takes a detour, and reports them meanwhile.

use epoch_proto::raft::PingRequest;
use epoch_proto::raft::peer_service_client::PeerServiceClient;
use tokio::time::timeout;

use crate::timing::{CONNECT_WITHIN, HANDSHAKE_WITHIN, UPKEEP_INTERVAL};
use crate::{Consensus, clock};

impl Consensus {
    /// Never returns.
    pub(crate) async fn reconnect(&self) {
        loop {
            clock::next_tick(UPKEEP_INTERVAL).await;
            let pings = self
                .peers
                .failing_channels()
                .into_iter()
                .map(|(peer, channel)| {
                    let (envelope, introduction) = (Some(self.envelope(peer)), None);
                    async move {
                        let mut client = PeerServiceClient::new(channel);
                        let ping = client.ping(PingRequest {
                            envelope,
                            introduction,
                        });
                        // The channel records whether it has connected.
                        drop(timeout(CONNECT_WITHIN + HANDSHAKE_WITHIN, ping).await);
                    }
                });
            futures::future::join_all(pings).await;
            let mut peers = Vec::from_iter(
                self.peers
                    .failing_channels()
                    .into_iter()
                    .map(|(peer, _)| peer),
            );
            peers.dedup();
            peers.retain(|peer| self.is_reachable(*peer));
            let known =
                std::mem::replace(&mut self.peers.reports.lock().cannot_connect, peers.clone());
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
}
