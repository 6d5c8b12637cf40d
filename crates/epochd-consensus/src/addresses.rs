//! Finds the members while their addresses change.
//!
//! The membership *records* each member's addresses. A process keeps using the addresses that it
//! started with, and announces them in its pings. Its peers call it wherever it answers, so
//! recording new addresses cuts nobody off. A *move* happens in the opposite order: an operator
//! gives a stopped node new addresses, and the leader records them once the node answers there.
//!
//! Invariant: no address is trusted. A connection accepts only the certificate of the node that was
//! dialled, and a node accepts only envelopes with its own id. So a wrong address reaches nobody. That
//! rules out the split brain of which openraft warns at `SetNodes`, where one node votes as another.

mod book;
pub(crate) mod directory;
pub(crate) mod file;
mod news;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use epoch_core::NodeId;
use epoch_proto::raft::AddressNews;
use epoch_proto::raft::peer_service_client::PeerServiceClient;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::timeout;
use tonic::transport::Channel;

use self::news::News;
use crate::peers::network::{Traffic, connect};
use crate::timing::{SEARCH_INTERVAL, SEARCH_WITHIN};
use crate::{Addresses, ConnectTries, Consensus, clock};

impl Consensus {
    /// Asks the peers whether addresses have changed while this node was down. Returns at the first
    /// answer, or once every peer has been pinged without success.
    pub async fn ask_for_addresses(&self) {
        let mut asking = FuturesUnordered::new();
        for (peer, member) in self.other_members() {
            if let Ok(channel) = self.channel(peer, &member.addresses.peer, Traffic::Peer) {
                asking.push(self.exchange_news(peer, channel));
            }
        }
        while asking.next().await == Some(false) {}
    }

    /// Returns the addresses that this process must listen on. The first call fixes them for the life
    /// of the process.
    pub fn take_own_addresses(&self) -> Addresses {
        self.peers.directory.lock().take_own()
    }

    /// Returns the addresses that this node or a reachable peer is actually using. `None` while that
    /// node is starting.
    pub fn addresses_in_use(&self, node: NodeId) -> Option<Addresses> {
        let is_current = node == self.identity.me || self.is_reachable(node);
        let directory = self.peers.directory.lock();
        directory.in_use(node).filter(|_| is_current).cloned()
    }

    /// Returns a member's recorded addresses if they differ from the addresses that the member is
    /// using.
    pub fn unused_record(&self, node: NodeId) -> Option<Addresses> {
        let in_use = self.addresses_in_use(node)?;
        let directory = self.peers.directory.lock();
        let recorded = directory.book.recorded(node)?;
        (*recorded != in_use).then(|| recorded.clone())
    }

    /// Returns the address changes (moves) that the leader may record. A move qualifies once the moved
    /// node has been reached at its new peer address.
    pub fn proven_moves(&self) -> BTreeMap<NodeId, Addresses> {
        let me = self.identity.me;
        let is_alone = self.view_now().voters.has_majority(|voter| voter == me);
        let mut moves = self.peers.directory.lock().proven_moves(is_alone);
        moves.retain(|node, _| *node == me || self.is_reachable(*node));
        moves
    }

    /// Looks for unreachable peers at their other addresses. Never returns.
    pub(crate) async fn search_peers(&self) {
        let mut searches = FuturesUnordered::new();
        // Try each address independently, so that one that drops packets does not delay the others.
        let mut running = Vec::new();
        loop {
            tokio::select! {
                biased;
                Some(ended) = searches.next() => running.retain(|place| *place != ended),
                () = clock::next_tick(SEARCH_INTERVAL) => {
                    for place in self.places_to_search() {
                        if !running.contains(&place) {
                            running.push(place.clone());
                            searches.push(async move {
                                self.search(place.0, &place.1).await;
                                place
                            });
                        }
                    }
                }
            }
        }
    }

    /// Returns the peers and addresses to try. If a peer already answers, only the address that it
    /// announces is tried.
    fn places_to_search(&self) -> Vec<(NodeId, String)> {
        let mut places = Vec::new();
        for (peer, member) in self.other_members() {
            let mut addresses = match self.addresses_in_use(peer) {
                Some(in_use) => vec![in_use.peer],
                None if self.is_reachable(peer) => continue,
                None => self
                    .peers
                    .directory
                    .lock()
                    .candidates(peer)
                    .cloned()
                    .collect::<Vec<_>>(),
            };
            addresses.retain(|address| *address != member.addresses.peer);
            places.extend(addresses.into_iter().map(|address| (peer, address)));
        }
        places
    }

    /// Tries to reach `peer` at `address`. It uses a separate connection, so that a failure
    /// disturbs neither traffic nor elections.
    async fn search(&self, peer: NodeId, address: &str) {
        let dialer = &*self.peers.dialer;
        let Ok(channel) = connect(
            dialer,
            peer,
            address,
            Traffic::Peer,
            ConnectTries::default(),
        ) else {
            return;
        };
        if self.exchange_news(peer, channel).await {
            self.peers.directory.lock().on_found(peer, address);
            let node = self.identity.me;
            tracing::info!(node, peer, address, "a peer answers at another address");
        }
    }

    /// Exchanges address news with a peer in one ping, and returns whether the peer answered.
    /// Unlike a regular ping, this one waits long enough for a slow connect.
    async fn exchange_news(&self, peer: NodeId, channel: Channel) -> bool {
        let mut client = PeerServiceClient::new(channel);
        let ping = Box::pin(client.ping(self.ping_request(peer, None)));
        let Ok(Ok(answer)) = timeout(SEARCH_WITHIN, ping).await else {
            return false;
        };
        self.record_address_news(peer, answer.get_ref().addresses.as_ref());
        true
    }

    pub(crate) fn address_news_for(&self, peer: NodeId) -> AddressNews {
        self.peers.directory.lock().news_for(peer).into_message()
    }

    /// Records the address news in a peer's ping. A lost peer is ignored, because its records may
    /// come from a log that the cluster does not have.
    pub(crate) fn record_address_news(&self, peer: NodeId, message: Option<&AddressNews>) {
        if let Some(message) = message.filter(|_| !self.is_lost(peer)) {
            self.peers.directory.lock().on_news(peer, News::of(message));
        }
    }

    /// Writes the address book, if it has changed.
    pub(crate) async fn store_addresses(&self) {
        let mut file = Arc::clone(&self.address_file).lock_owned().await;
        if !file.update(&self.peers.directory.lock().book) {
            return;
        }
        let path = file.path.clone();
        // The lock moves into the write, so it stays held even if this task is cancelled.
        let written = crate::os::flushing(move || file.write()).await;
        if let Err(error) = written.unwrap_or_else(|error| Err(io::Error::other(error))) {
            // Stop the process: the log is on the same disk, so it cannot be trusted either.
            let path = path.display();
            self.host
                .stop(&format!("{path} cannot be written: {error}"));
        }
    }

    /// Writes the address book whenever it has changed. Never returns.
    pub(crate) async fn keep_addresses_stored(&self) {
        loop {
            clock::next_tick(SEARCH_INTERVAL).await;
            self.store_addresses().await;
        }
    }
}
