//! The leader sends renewals to a majority in a *note*. A peer that is new to its notes also needs the
//! renewals of all sessions, and a restarted one the lock delays.

use std::sync::Arc;
use std::time::Duration;

use epoch_consensus::clock;
use epoch_core::NodeId;
use epoch_machine::{Leadership, SessionKey};
use epoch_proto::raft::{DelayLeft, FillRequest, NoteRequest, NoteResponse};
use futures::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::timeout;
use tonic::{Code, Status};

use super::note_sequence::{NoteSequence, SentNotes};
use super::pieces::piece_rows;
use super::renewal_messages::{
    ANSWER_WITHIN, ages, client, delay_message, filling_of, others, source_message,
};
use super::renewals::{NoteSource, RenewalTimes};
use crate::node::Node;

/// Lock delays in one message. Each has a name, so they are larger than renewals.
fn delays_max() -> usize {
    piece_rows().div_ceil(4)
}

/// Sends renewals to the voters, and returns whether a majority has noted them. A node of a version
/// without this service counts, since it cannot answer a recall either.
pub(crate) async fn note(
    node: &Arc<Node>,
    leadership: Leadership,
    sent: &mut SentNotes,
    renewed: RenewalTimes,
) -> bool {
    // A paused leader may have been replaced, and must not claim that it served until now.
    if !node.consensus.may_lead(leadership) {
        return false;
    }
    let view = node.consensus.view_now();
    let source = NoteSource {
        leadership,
        membership: view.membership,
    };
    if !node.renewals().note_own(source, &renewed, clock::boot()) {
        return false;
    }
    let renewed = Arc::new(renewed);
    let sequence = sent.begin();
    // Spawned, so that nodes outside the first majority get the note too.
    let mut noting: FuturesUnordered<_> = others(node, &view)
        .map(|(peer, address)| {
            let (node, renewed) = (Arc::clone(node), Arc::clone(&renewed));
            let sending = send_note(node, peer, address, source, sequence(peer), renewed);
            tokio::spawn(timeout(ANSWER_WITHIN, sending))
        })
        .collect();
    let noted = &mut sent.noted_by;
    noted.insert(node.id);
    while !view.voters.has_majority(|voter| noted.contains(&voter)) {
        match noting.next().await {
            Some(Ok(Ok(Ok(peer)))) => drop(noted.insert(peer)),
            Some(Ok(Ok(Err(status)))) => tracing::debug!(error = status.message(), "not noted"),
            Some(Ok(Err(_)) | Err(_)) => {}
            None => return false,
        }
    }
    true
}

/// Sends one note, and then what the peer says that it lacks. Returns `peer` once it has noted the renewals.
async fn send_note(
    node: Arc<Node>,
    peer: NodeId,
    address: String,
    source: NoteSource,
    sequence: NoteSequence,
    renewed: Arc<RenewalTimes>,
) -> Result<NodeId, Status> {
    let mut client = client(&node, peer, &address)?;
    let request = |renewed: &[(SessionKey, Duration)]| {
        let now = clock::boot();
        NoteRequest {
            envelope: Some(node.consensus.envelope(peer)),
            source: Some(source_message(source)),
            renewals: Some(ages(renewed, now)),
            sent_ms: clock::ms(now),
            number: sequence.number,
            after_answer: sequence.after_answer,
            ..NoteRequest::default()
        }
    };
    let noting = node.notes.send(
        (peer, &address),
        client.clone(),
        request(&renewed),
        async |mut client, all| client.note_stream(all).await,
        async |mut client, one| client.note(one).await,
    );
    let mut response = match noting.await {
        Err(status) if status.code() == Code::Unimplemented => return Ok(peer),
        response => response?,
    };
    if response.wants_whole {
        let page = node.renewals().page(source, None);
        let first = match (page, response.takes_pieces) {
            (Some((all, false)), true) => NoteRequest {
                whole: true,
                ..request(&all)
            },
            (_, true) => NoteRequest {
                begins_pieces: true,
                ..request(&renewed)
            },
            (Some(_), false) => {
                let all = node.renewals().whole();
                NoteRequest {
                    whole: true,
                    delays: delays_after(&node, ""),
                    ..request(&all)
                }
            }
            (None, false) => {
                return Err(Status::unavailable("the renewals are still being recalled"));
            }
        };
        response = client.note(first).await?.into_inner();
    }
    let lacks = response.filling.is_some() || response.lacks_delays_after.is_some();
    if lacks && node.filling.lock().insert(peer) {
        tokio::spawn(async move {
            // After a failure, the answer to the next note starts this again.
            fill(&node, (peer, &address), source, response).await;
            node.filling.lock().remove(&peer);
        });
    }
    Ok(peer)
}

/// Sends one piece after another, while the peer lacks any and this node has them.
async fn fill(
    node: &Node,
    (peer, address): (NodeId, &str),
    source: NoteSource,
    mut lacks: NoteResponse,
) -> Option<()> {
    loop {
        let mut piece = FillRequest {
            envelope: Some(node.consensus.envelope(peer)),
            source: Some(source_message(source)),
            ..FillRequest::default()
        };
        if let Some(filling) = lacks.filling {
            let (page, has_more) = node.renewals().page(source, filling_of(filling).after)?;
            (piece.filling, piece.is_last) = (Some(filling), !has_more);
            piece.renewals = Some(ages(&page, clock::boot()));
        } else {
            let after = lacks
                .lacks_delays_after
                .clone()
                .filter(|_| node.delays().is_loaded())?;
            piece.delays = delays_after(node, &after);
            (piece.delays_after, piece.is_last) = (Some(after), piece.delays.len() < delays_max());
        }
        let mut client = client(node, peer, address).ok()?;
        let answer = timeout(ANSWER_WITHIN, client.fill(piece))
            .await
            .ok()?
            .ok()?;
        // An answer that repeats itself has refused the piece.
        lacks = Some(answer.into_inner()).filter(|answer| *answer != lacks)?;
    }
}

fn delays_after(node: &Node, after: &str) -> Vec<DelayLeft> {
    let (delays, now) = (node.delays(), clock::boot());
    let piece = delays.after(after).take(delays_max());
    piece.map(|delay| delay_message(delay, now)).collect()
}
