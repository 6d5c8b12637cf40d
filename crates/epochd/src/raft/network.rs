//! Connections to peers, and the pings over them.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use epoch_core::{NodeId, error_chain};
use epoch_proto::raft::peer_service_client::PeerServiceClient;
use epoch_proto::raft::{Introduction, PingRequest, PingResponse};
use tonic::transport::{Channel, Endpoint};

use super::clocks::ROUND_TRIP_MAX;
use super::contact::{Answer, Contact};
use super::identity::Identity;
use super::introduction::{Introductions, decode_position};
use super::outages::{Outages, PingFailure};
use super::snapshots::Snapshots;
use super::types::ProcessId;
use crate::clock;
use crate::tls::{self, PeerConnector, PeerTls};

/// Largest message between nodes: what the log reads for one append, and one entry more.
pub(crate) const PEER_MESSAGE_BYTES_MAX: usize = 32 << 20;
/// How much of one call or answer may be on its way between nodes. So bulk data never keeps a slow
/// network busy for long, and heartbeats get through: at 20 Mbit/s it takes 0.1 s.
pub(crate) const PEER_WINDOW_BYTES: u32 = 256 << 10;

/// A channel to the peer listener of `node`, and of nobody else; connects when first used.
///
/// # Errors
/// The address is not one.
pub(crate) fn connect(
    tls: &PeerTls,
    node: NodeId,
    address: &str,
    line: Line,
) -> Result<Channel, tonic::transport::Error> {
    let connector = PeerConnector::new(tls.clone(), node);
    let (interval, timeout) = line.keepalive();
    // The connector is what makes it TLS.
    Ok(Endpoint::from_shared(format!("http://{address}"))?
        .initial_stream_window_size(PEER_WINDOW_BYTES)
        // Late answers to calls that were cancelled count as the peer's errors. By default 1,024 of them
        // end the connection, with all other calls that are passed on.
        .http2_max_local_error_reset_streams(None)
        .http2_keep_alive_interval(interval)
        .keep_alive_timeout(timeout)
        .keep_alive_while_idle(true)
        .connect_with_connector_lazy(connector))
}

/// What a connection is for. What has to be quick does not share one with what there may be
/// thousands of.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Line {
    /// Consensus and pings.
    Peer,
    /// Snapshots, and appends with many bytes.
    Bulk,
    /// Clients' calls that are passed on.
    Calls,
    /// Clients' acquires that wait, and are passed on.
    Waits,
}

impl Line {
    /// How often a connection is probed, and for how long it may leave that unanswered. A partition
    /// kills streams without a word: such a connection is made anew. Behind bulk data, or thousands of
    /// waits that come at once, an answer takes longer.
    fn keepalive(self) -> (Duration, Duration) {
        match self {
            Self::Peer | Self::Calls => (Duration::from_millis(250), Duration::from_millis(250)),
            Self::Bulk | Self::Waits => (Duration::from_millis(500), Duration::from_secs(2)),
        }
    }
}

/// With the address that they were made for.
type Channels = BTreeMap<(NodeId, Line), (String, Channel)>;

/// Connections to peers, shared by all that talk to them.
#[derive(Debug, Clone)]
pub(crate) struct Peers {
    identity: Identity,
    contact: Contact,
    introductions: Introductions,
    snapshots: Snapshots,
    tls: PeerTls,
    channels: Arc<Mutex<Channels>>,
    outages: Outages,
}

impl Peers {
    pub(crate) fn new(
        identity: Identity,
        contact: Contact,
        introductions: Introductions,
        snapshots: Snapshots,
        tls: PeerTls,
    ) -> Self {
        Self {
            identity,
            contact,
            introductions,
            snapshots,
            tls,
            channels: Arc::default(),
            outages: Outages::new(identity.me),
        }
    }

    /// The channel to a peer's peer listener; connects when first used.
    ///
    /// # Errors
    /// The address is not one.
    pub(crate) fn channel(
        &self,
        node: NodeId,
        address: &str,
        line: Line,
    ) -> Result<Channel, tonic::transport::Error> {
        let mut channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((known, channel)) = channels.get(&(node, line))
            && known == address
        {
            return Ok(channel.clone());
        }
        let channel = connect(&self.tls, node, address, line)?;
        channels.insert((node, line), (address.to_owned(), channel.clone()));
        Ok(channel)
    }

    /// Asks a peer who it is, says who this node is, and keeps the answer.
    pub(crate) async fn ping(&self, node: NodeId, address: &str) {
        if let Ok(introduction) = self.introductions.say(node) {
            self.exchange(node, address, Some(introduction)).await;
        }
    }

    /// Asks a peer how it stands, besides the pings. Neither introduces itself: by how often they
    /// do without an answer, a process is taken for ended.
    pub(crate) async fn ask(&self, node: NodeId, address: &str) {
        self.exchange(node, address, None).await;
    }

    async fn exchange(&self, node: NodeId, address: &str, introduction: Option<Introduction>) {
        let result = self.call_ping(node, address, introduction).await;
        self.outages.pinged(node, address, result);
    }

    async fn call_ping(
        &self,
        node: NodeId,
        address: &str,
        introduction: Option<Introduction>,
    ) -> Result<(), PingFailure> {
        let channel = self.channel(node, address, Line::Peer);
        let channel = channel.map_err(|error| PingFailure::Unreachable(error_chain(&error)))?;
        let mut client = PeerServiceClient::new(channel);
        let request = PingRequest {
            envelope: Some(self.identity.envelope(node, Bytes::new())),
            introduction,
        };
        let asked = clock::boot();
        let answer = tokio::time::timeout(ROUND_TRIP_MAX, client.ping(request)).await;
        let told = clock::boot();
        let late =
            |_elapsed| PingFailure::Unreachable(format!("no answer within {ROUND_TRIP_MAX:?}"));
        let answer = answer
            .map_err(late)?
            .map_err(|status| failure(&status))?
            .into_inner();
        if answer.node != node {
            return Err(PingFailure::Refused(format!(
                "it answers as node {}",
                answer.node
            )));
        }
        let wall = Duration::from_millis(answer.wall_ms);
        self.contact.heard_clock(node, wall, asked, told);
        self.hear(&answer);
        Ok(())
    }

    /// As whom this node speaks.
    pub(super) fn identity(&self) -> &Identity {
        &self.identity
    }

    pub(super) fn contact(&self) -> &Contact {
        &self.contact
    }

    /// The newest snapshot cannot be sent.
    pub(super) fn want_another_snapshot(&self) {
        self.snapshots.want_another();
    }

    /// What new connections between nodes go by.
    pub(crate) fn tls(&self) -> &PeerTls {
        &self.tls
    }

    fn hear(&self, answer: &PingResponse) {
        let process = ProcessId(answer.process);
        if let Some(said) = &answer.introduction
            && let Err(error) = self.introductions.hear(answer.node, process, said)
        {
            tracing::debug!(peer = answer.node, %error, "an introduction does not parse");
        }
        let remembered = answer.remembered.as_deref().map(decode_position);
        if let Some(Ok(remembered)) = remembered {
            self.contact.memory().found_lost(answer.node, &remembered);
        }
        let stalled = answer.stalled.iter().copied().collect();
        self.contact.set_stalled(answer.node, stalled);
        let heard = Answer {
            initialized: answer.initialized,
            has_leader: answer.has_leader,
            knows_time: answer.knows_time,
            quiet: answer.quiet,
            signs: !answer.cannot_sign,
            disk: answer.disk(),
        };
        self.contact.heard(answer.node, heard);
    }
}

fn failure(status: &tonic::Status) -> PingFailure {
    if status.code() == tonic::Code::PermissionDenied {
        return PingFailure::Refused(status.message().to_owned());
    }
    if let Some(why) = tls::refusal(status) {
        return PingFailure::Refused(why);
    }
    // The layers above the root cause only say "transport error".
    let root = std::iter::successors(status.source(), |error| (*error).source()).last();
    PingFailure::Unreachable(root.map_or_else(|| status.message().to_owned(), ToString::to_string))
}
