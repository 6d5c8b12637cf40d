//! The leader's side of replication: sends renewals to the voters, and sends the whole table to
//! voters that lack it.
//!
//! **Invariant: [`replicate_renewals`] succeeds only once a majority has stored the renewals.**
//! Keepalives are acknowledged on that result. With fewer nodes, the next leader could ask a
//! majority that has only an earlier renewal, and expire the session early.
//!
//! A peer that is new to this source needs the whole table, and a restarted peer also needs the
//! lock delays. Whatever does not fit into one message follows in pieces, in the background, so
//! that no keepalive waits for it. Meanwhile the peer already counts towards the majority. That is
//! safe, because it would answer a new leader as if it had just restarted.

use std::sync::Arc;
use std::time::Duration;

use epoch_core::NodeId;
use epoch_proto::raft::{DelayLeft, FillRequest, NoteRequest, NoteResponse};
use epochd_consensus::clock;
use epochd_machine::{Leadership, SessionKey};
use futures::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::timeout;
use tonic::Status;

use super::messages::{
    ANSWER_WITHIN, delay_message, filling_of, lease_client, other_voters, renewals_message,
    source_message,
};
use super::sequence::{SentUpdates, UpdateSequence};
use super::source::{RenewalSource, RenewalTimes};
use crate::leases::pieces::piece_rows;
use crate::node::Node;

/// The most lock delays in one message. It is lower than for renewals, because each delay carries a
/// scope's name.
fn delays_max() -> usize {
    piece_rows().div_ceil(4)
}

/// Sends one update to the other voters, and returns whether a majority has stored it.
pub(crate) async fn replicate_renewals(
    node: &Arc<Node>,
    leadership: Leadership,
    sent: &mut SentUpdates,
    renewed: RenewalTimes,
) -> bool {
    // A paused leader may have been replaced, and must not claim that it served until now.
    if !node.consensus.may_lead(leadership) {
        return false;
    }
    let view = node.consensus.view_now();
    let source = RenewalSource {
        leadership,
        membership: view.membership,
    };
    if !node.renewals().store_own(source, &renewed, clock::boot()) {
        return false;
    }
    let renewed = Arc::new(renewed);
    let sequence_for = sent.begin();
    let mut sending = FuturesUnordered::new();
    for (peer, address) in other_voters(node, &view) {
        let update = PeerUpdate {
            node: Arc::clone(node),
            peer,
            address,
            source,
            sequence: sequence_for(peer),
        };
        let send = update.send(Arc::clone(&renewed));
        // Spawn each send, so that slower nodes still get the update after a majority has answered.
        sending.push(tokio::spawn(timeout(ANSWER_WITHIN, send)));
    }
    let stored_by = &mut sent.stored_by;
    stored_by.insert(node.id);
    while !view.voters.has_majority(|voter| stored_by.contains(&voter)) {
        let Some(finished) = sending.next().await else {
            return false;
        };
        let Ok(Ok(answer)) = finished else {
            // The call has timed out, or its task was cancelled.
            continue;
        };
        match answer {
            Ok(peer) => {
                stored_by.insert(peer);
            }
            Err(status) => tracing::debug!(error = status.message(), "not noted"),
        }
    }
    true
}

/// One update on its way to one peer.
struct PeerUpdate {
    node: Arc<Node>,
    peer: NodeId,
    address: String,
    source: RenewalSource,
    sequence: UpdateSequence,
}

impl PeerUpdate {
    /// Sends the update, and then what the peer says that it lacks. Returns the peer's id as soon
    /// as it counts toward the majority.
    async fn send(self, renewed: Arc<RenewalTimes>) -> Result<NodeId, Status> {
        let peer = self.peer;
        let mut client = lease_client(&self.node, peer, &self.address)?;
        let mut streaming = client.clone();
        let open = |all| async move { streaming.note_stream(all).await };
        let streams = &self.node.renewal_streams;
        let sending = streams.send((peer, &self.address), self.request(&renewed), open);
        let mut response = sending.await?;
        if response.wants_whole {
            let request = self.first_request(&renewed);
            response = client.note(request).await?.into_inner();
        }
        if response.wants_whole {
            return Err(Status::aborted("the peer has not stored the update"));
        }
        if response.filling.is_some() || response.lacks_delays_after.is_some() {
            self.spawn_fill(response);
        }
        Ok(peer)
    }

    fn request(&self, renewed: &[(SessionKey, Duration)]) -> NoteRequest {
        let now = clock::boot();
        NoteRequest {
            envelope: Some(self.node.consensus.envelope(self.peer)),
            source: Some(source_message(self.source)),
            renewals: Some(renewals_message(renewed, now)),
            sent_ms: clock::ms(now),
            number: self.sequence.number,
            after_answer: self.sequence.after_answer,
            ..NoteRequest::default()
        }
    }

    /// Returns the update for a peer that has nothing from this source: the whole table if it fits
    /// one message, or else an announcement that the table follows in pieces.
    fn first_request(&self, renewed: &[(SessionKey, Duration)]) -> NoteRequest {
        let first_page = self.node.renewals().page(self.source, None);
        match first_page {
            Some((all, has_more)) if !has_more => NoteRequest {
                whole: true,
                ..self.request(&all)
            },
            _ => NoteRequest {
                begins_pieces: true,
                ..self.request(renewed)
            },
        }
    }

    /// Starts to send what the peer lacks, unless a task does so already.
    fn spawn_fill(self, lacks: NoteResponse) {
        let is_first = self.node.filling.lock().insert(self.peer);
        if is_first {
            tokio::spawn(async move {
                self.fill(lacks).await;
                self.node.filling.lock().remove(&self.peer);
            });
        }
    }

    /// Sends one piece after another. After a failure, the answer to the next update starts this
    /// again.
    async fn fill(&self, mut lacks: NoteResponse) {
        while let Some(piece) = self.next_piece(&lacks) {
            let Ok(mut client) = lease_client(&self.node, self.peer, &self.address) else {
                return;
            };
            let Ok(Ok(response)) = timeout(ANSWER_WITHIN, client.fill(piece)).await else {
                return;
            };
            let still_lacks = response.into_inner();
            if still_lacks == lacks {
                // The peer has refused the piece.
                return;
            }
            lacks = still_lacks;
        }
    }

    /// Builds the next piece that the peer lacks: renewals first, then lock delays. Returns `None`
    /// if the peer lacks nothing, or if this node does not have the data either.
    fn next_piece(&self, lacks: &NoteResponse) -> Option<FillRequest> {
        let mut piece = FillRequest {
            envelope: Some(self.node.consensus.envelope(self.peer)),
            source: Some(source_message(self.source)),
            ..FillRequest::default()
        };
        if let Some(filling) = lacks.filling {
            let after = filling_of(filling).after;
            let (page, has_more) = self.node.renewals().page(self.source, after)?;
            piece.filling = Some(filling);
            piece.renewals = Some(renewals_message(&page, clock::boot()));
            piece.is_last = !has_more;
        } else {
            let after = lacks.lacks_delays_after.clone()?;
            if !self.node.delays().is_loaded() {
                return None;
            }
            piece.delays = delays_after(&self.node, &after);
            piece.delays_after = Some(after);
            piece.is_last = piece.delays.len() < delays_max();
        }
        Some(piece)
    }
}

/// Returns the lock delays after the scope `after`, as many as fit into one message.
fn delays_after(node: &Node, after: &str) -> Vec<DelayLeft> {
    let delays = node.delays();
    let now = clock::boot();
    let piece = delays.after(after).take(delays_max());
    piece.map(|delay| delay_message(delay, now)).collect()
}
