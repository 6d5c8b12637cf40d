//! Sends and answers pings. Every node pings every other one all the time. Pings show who is reachable
//! and has a leader, compare the clocks, and carry the `gossip`.
//!
//! Invariant: a ping is answered from memory, even in the quiet second, on a lost node, or while the
//! disk hangs. Peers learn of these states from the answer, and without an answer they could not tell
//! these states from a crash.

use std::io;
use std::time::Duration;

use epoch_core::NodeId;
use epoch_proto::raft::peer_service_client::PeerServiceClient;
use epoch_proto::raft::{Envelope, Introduction, PingRequest, PingResponse};
use tonic::Status;

use crate::peers::grpc_status::internal;
use crate::peers::network::Traffic;
use crate::peers::outages::{PingFailure, sources};
use crate::timing::{PING_INTERVAL, PING_WITHIN};
use crate::types::ProcessId;
use crate::wire::{decode, encode};
use crate::{Consensus, Dialer, clock};

impl Consensus {
    /// Pings all members. Never returns.
    pub(crate) async fn ping_peers(&self) {
        let mut tick = clock::ticks(PING_INTERVAL);
        loop {
            tick.tick().await;
            self.refresh_protocol();
            // If this node has just caught up or fallen behind, ping at once, so that the status that
            // its peers show agrees with its own readiness.
            let has_changed = self.check_catch_up();
            for (peer, member) in self.other_members() {
                if !has_changed && !self.protocol().is_ping_due(peer) {
                    continue;
                }
                let this = self.clone();
                tokio::spawn(async move { this.ping(peer, &member.addresses.peer).await });
            }
        }
    }

    /// Updates whether this node is caught up. Returns whether that has changed.
    fn check_catch_up(&self) -> bool {
        // Read the applied index from the metrics, because a long apply holds the state's lock.
        let applied = self.raft.metrics().borrow().last_applied;
        let mut protocol = self.protocol();
        let before = protocol.is_caught_up();
        protocol.check_catch_up(applied);
        // Call this for its side effect: it records when this node has had contact with all other
        // voters. That must be recorded even if nobody asks for this node's readiness.
        protocol.awaited_link();
        protocol.is_caught_up() != before
    }

    /// Copies the current voters and the state of the disk into the protocol.
    pub(crate) fn refresh_protocol(&self) {
        let voters = self.view_now().voters;
        let disk = self.peers.log.disk();
        let mut protocol = self.protocol();
        protocol.voters = voters;
        protocol.disk = disk;
    }

    /// Requests all members' statuses, without waiting for the answers.
    pub(crate) fn refresh_statuses(&self) {
        for (peer, member) in self.other_members() {
            let this = self.clone();
            tokio::spawn(async move { this.request_status(peer, &member.addresses.peer).await });
        }
    }

    /// Pings a peer with this node's introduction, and records the answer.
    pub(crate) async fn ping(&self, node: NodeId, address: &str) {
        if let Ok(introduction) = self.peers.gossip.introduction_for(node) {
            let result = self.call_ping(node, address, Some(introduction)).await;
            self.peers.outages.record_ping(node, address, result);
        }
    }

    /// Requests a peer's status between the regular pings. The request carries no handshake: a peer's
    /// process counts as ended after several unanswered handshakes, and these extra requests must not
    /// add to that count.
    pub(crate) async fn request_status(&self, node: NodeId, address: &str) {
        let result = self.call_ping(node, address, None).await;
        self.peers.outages.record_ping(node, address, result);
    }

    pub(crate) fn ping_request(
        &self,
        to: NodeId,
        introduction: Option<Introduction>,
    ) -> PingRequest {
        PingRequest {
            envelope: Some(self.envelope(to)),
            introduction,
            addresses: Some(self.address_news_for(to)),
        }
    }

    async fn call_ping(
        &self,
        node: NodeId,
        address: &str,
        introduction: Option<Introduction>,
    ) -> Result<(), PingFailure> {
        let route = self.peers.route(node, address, Traffic::Peer);
        let route = route.map_err(PingFailure::Address)?;
        let mut client = PeerServiceClient::new(route.channel);
        let request = self.ping_request(node, introduction);
        let sent = clock::boot();
        let pinging = async {
            if route.is_detour {
                return Ok(Box::pin(client.ping(request)).await?.into_inner());
            }
            let open = |all| async move { client.ping_stream(all).await };
            self.peers.pings.send((node, address), request, open).await
        };
        let answer = tokio::time::timeout(PING_WITHIN, pinging).await;
        let answer = answer.map_err(|_elapsed| PingFailure::TimedOut)?;
        if answer.as_ref().is_err_and(is_port_closed) {
            self.protocol().on_down(node, sent);
        }
        let answer = answer.map_err(|status| classify(status, &*self.peers.dialer))?;
        if answer.node != node {
            return Err(PingFailure::WrongNode(answer.node));
        }
        let process = ProcessId(answer.process);
        let outdated = &self.peers.outdated;
        outdated.check_sender(node, process, answer.introduction.as_ref())?;
        self.record_address_news(node, answer.addresses.as_ref());
        self.peers.directory.lock().on_answer(node, address);
        self.record_ping_answer(answer, sent);
        Ok(())
    }

    fn record_ping_answer(&self, answer: PingResponse, sent: Duration) {
        let node = answer.node;
        let process = ProcessId(answer.process);
        if let Some(introduction) = &answer.introduction
            && let Err(error) = self.peers.gossip.record(node, process, introduction)
        {
            tracing::debug!(peer = node, %error, "an introduction does not parse");
        }
        // A peer sends `remembered` only if it has found that this node's disk has lost acknowledged
        // data.
        if let Some(Ok(remembered)) = answer.remembered.as_deref().map(decode) {
            self.protocol().rollback.mark_self_lost(node, &remembered);
        }
        self.protocol().on_ping_answer(&answer, sent);
        self.peers.reports.lock().record_answer(answer);
    }

    /// Answers a ping. A node answers even in its quiet second, and even if it is lost (its disk lacks
    /// acknowledged data).
    pub(crate) fn answer_ping(
        &self,
        envelope: &Envelope,
        introduction: Option<&Introduction>,
    ) -> Result<PingResponse, Status> {
        let gossip = &self.peers.gossip;
        let from = envelope.from;
        if let Some(introduction) = introduction {
            let recorded = gossip.record(from, ProcessId(envelope.process), introduction);
            recorded.map_err(|error| Status::invalid_argument(error.to_string()))?;
        }
        let position = self.peers.log.on_disk();
        let last_log_id = position.last.as_ref().map(encode).transpose();
        let flushes = *self.peers.log.flushes();
        let now = clock::boot();
        let hung = self.snapshots.hangs_for(now);
        let remembered = self.protocol().rollback.remembered_of_lost(from);
        let remembered = remembered.as_ref().map(encode).transpose();
        let introduction = introduction
            .map(|_| gossip.introduction_for(from))
            .transpose();
        let disk = self.own_disk();
        let reports = self.peers.reports.lock();
        let mut protocol = self.protocol();
        protocol.disk.flushes = flushes;
        Ok(PingResponse {
            node: self.identity.me,
            has_leader: protocol.has_leader(),
            process: self.identity.process.0,
            introduction: introduction.map_err(internal)?,
            remembered: remembered.map_err(internal)?,
            wall_ms: clock::wall_ms(),
            knows_time: protocol.clock_allows_leading(),
            quiet: protocol.is_quiet(),
            stalled: reports.stalled.clone(),
            cannot_sign: !reports.keys.signs,
            keys_unwritable: reports.keys.is_unwritable,
            disk: disk.into(),
            tls_certificates: reports.tls_certificates.clone(),
            flush_us: Some(clock::us(flushes.time(now).max(hung.unwrap_or_default()))),
            usual_flush_us: flushes.usual_time(now).max(hung).map(clock::us),
            flush_without_you_us: protocol.flush_without(from).map(clock::us),
            slow_disk: protocol.has_slow_disk(),
            stuck: protocol.is_stuck(),
            failed_leaderships: protocol.failed_leaderships(),
            cannot_connect: reports.cannot_connect.clone(),
            unreached: Some(protocol.unreached()),
            version: Some(crate::status::VERSION.to_owned()),
            history_findings: reports.history_findings.clone(),
            disks: reports.disks.clone(),
            overdue_backup: reports.overdue_backup,
            lost_periods: reports.lost_periods.clone(),
            addresses: Some(self.address_news_for(from)),
            last_log_id: last_log_id.map_err(internal)?,
        })
    }
}

/// Whether the peer's machine has answered that nothing listens at the address.
fn is_port_closed(status: &Status) -> bool {
    let mut errors = sources(status).filter_map(|error| error.downcast_ref::<io::Error>());
    errors.any(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}

fn classify(status: Status, dialer: &dyn Dialer) -> PingFailure {
    if status.code() == tonic::Code::PermissionDenied {
        return PingFailure::Refused(status.message().to_owned());
    }
    if let Some(why) = dialer.refusal(&status) {
        return PingFailure::Refused(why);
    }
    PingFailure::Unreachable(status)
}
