//! The follower's side: stores the leader's updates, and answers a new leader's recovery.
//!
//! **Invariant: a node stores nothing from a leadership that is earlier than the vote on the node's
//! disk.** The renewal table refuses deposed leaders too, but a restart erases its memory of them.
//! A late update from a deposed leader could then make the node look as if it had never restarted,
//! and hide the fact that it has lost a later leader's renewals.
//!
//! An update is stored in the table before the answer is sent, because the leader counts each
//! answer toward the majority that lets it acknowledge keepalives.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use epoch_proto::raft::lease_service_server::LeaseService;
use epoch_proto::raft::{
    Envelope, FillRequest, LeaseSource, NoteRequest, NoteResponse, RecallMoreRequest,
    RecallRequest, RecallResponse,
};
use epochd_consensus::clock;
use epochd_machine::{Leadership, SessionKey};
use futures::stream::BoxStream;
use tonic::{Request, Response, Status, Streaming};

use super::messages::{
    ago_ms, delay_ends, filling_message, filling_of, renewals_message, renewals_of, session_of,
    source_message, source_of,
};
use super::sequence::UpdateSequence;
use super::source::{RenewalSource, RenewalTimes};
use super::table::{RenewalTable, Transit, UpdateResult};
use crate::node::Node;

/// Serves `LeaseService` to peers.
#[derive(Debug, Clone)]
pub struct RenewalServer(pub Arc<Node>);

/// Why a peer's call is refused.
#[derive(Debug, thiserror::Error)]
enum SourceRefusal {
    #[error("the source is another node")]
    NotTheCaller,
    #[error("this node follows a later leader")]
    BeforeVote,
    #[error("there is a later leadership")]
    Superseded,
}

impl From<SourceRefusal> for Status {
    fn from(refusal: SourceRefusal) -> Self {
        let message = refusal.to_string();
        match refusal {
            SourceRefusal::NotTheCaller => Self::invalid_argument(message),
            SourceRefusal::BeforeVote => Self::unavailable(message),
            SourceRefusal::Superseded => Self::failed_precondition(message),
        }
    }
}

impl RenewalServer {
    /// Checks that the caller is the source that it names, and is not known to be deposed.
    fn check_source<T>(
        &self,
        call: &Request<T>,
        envelope: &Option<Envelope>,
        source: Option<LeaseSource>,
    ) -> Result<RenewalSource, Status> {
        let from = self.0.consensus.check_from(call, envelope)?;
        let source = source.map(|source| source_of(&source));
        let source = source.filter(|source| source.leadership.node == from);
        let source = source.ok_or(SourceRefusal::NotTheCaller)?;
        // Accept a newer leader even before this node follows it. For a second after its start, a
        // node follows no leader, and the leader may fail within that second.
        if self.0.consensus.view_now().voted > source.leadership {
            return Err(SourceRefusal::BeforeVote.into());
        }
        Ok(source)
    }

    /// Drops the sessions that have already ended, because no later event would remove them. Hold
    /// the table's lock from this call until the remaining sessions are stored.
    fn without_ended(&self, mut renewed: RenewalTimes) -> RenewalTimes {
        let state = self.0.state.read();
        renewed.retain(|(session, _)| session.index > state.index() || state.has(*session));
        renewed
    }

    /// Builds the response that tells the leader what this node still lacks.
    fn response(&self, renewals: &RenewalTable, wants_whole: bool) -> NoteResponse {
        NoteResponse {
            wants_whole,
            takes_pieces: true,
            filling: renewals.filling().map(filling_message),
            lacks_delays_after: self.0.delays().lacks_after().map(str::to_owned),
        }
    }

    fn store_update<T>(
        &self,
        call: &Request<T>,
        request: &NoteRequest,
    ) -> Result<NoteResponse, Status> {
        let source = self.check_source(call, &request.envelope, request.source)?;
        let now = clock::boot();
        let renewed = request.renewals.as_ref().map(|ages| renewals_of(ages, now));
        let mut renewals = self.0.renewals();
        let renewed = self.without_ended(renewed.unwrap_or_default());
        let transit = Transit {
            sent: Duration::from_millis(request.sent_ms),
            arrived: now,
        };
        let sequence = UpdateSequence {
            number: request.number,
            after_answer: request.after_answer,
        };
        if request.begins_pieces {
            renewals.begin_pieces(source, request.number);
        }
        let result = renewals.store_update(source, sequence, request.whole, &renewed, transit);
        let wants_whole = match result {
            UpdateResult::Stored => false,
            UpdateResult::WantsWhole => true,
            UpdateResult::Superseded => return Err(SourceRefusal::Superseded.into()),
        };
        Ok(self.response(&renewals, wants_whole))
    }
}

#[tonic::async_trait]
impl LeaseService for RenewalServer {
    async fn note(&self, request: Request<NoteRequest>) -> Result<Response<NoteResponse>, Status> {
        self.store_update(&request, request.get_ref())
            .map(Response::new)
    }

    type NoteStreamStream = BoxStream<'static, Result<NoteResponse, Status>>;

    async fn note_stream(
        &self,
        request: Request<Streaming<NoteRequest>>,
    ) -> Result<Response<Self::NoteStreamStream>, Status> {
        let this = self.clone();
        Ok(self.0.consensus.answer_each(request, move |call, update| {
            ready(this.store_update(&call, &update))
        }))
    }

    async fn fill(&self, request: Request<FillRequest>) -> Result<Response<NoteResponse>, Status> {
        let piece = request.get_ref();
        let now = clock::boot();
        let source = self.check_source(&request, &piece.envelope, piece.source)?;
        let mut renewals = self.0.renewals();
        if let Some((at, ages)) = piece.filling.zip(piece.renewals.as_ref()) {
            let renewed = renewals_of(ages, now);
            // Take the last key before ended sessions are dropped, because the leader's next piece
            // continues after it.
            let last = renewed.last().map(|(session, _)| *session);
            let last = last.filter(|_| !piece.is_last);
            renewals.fill(source, filling_of(at), &self.without_ended(renewed), last);
        }
        if let Some(after) = &piece.delays_after {
            self.0
                .delays()
                .fill(after, delay_ends(&piece.delays, now), piece.is_last);
        }
        Ok(Response::new(self.response(&renewals, false)))
    }

    async fn recall(
        &self,
        request: Request<RecallRequest>,
    ) -> Result<Response<RecallResponse>, Status> {
        let RecallRequest { envelope, term, .. } = request.get_ref();
        let node = self.0.consensus.check_from(&request, envelope)?;
        let mut renewals = self.0.renewals();
        let now = clock::boot();
        let leadership = Leadership { term: *term, node };
        let answer = renewals.answer_recovery(self.0.id, leadership, now);
        let answer = answer.ok_or(SourceRefusal::Superseded)?;
        drop(renewals);
        let complete = answer.complete;
        Ok(Response::new(RecallResponse {
            source: answer.source.map(source_message),
            begun_ago_ms: ago_ms(answer.begun, now),
            heard_ago_ms: ago_ms(answer.source_alive, now),
            renewals: Some(renewals_message(&answer.renewed, now)),
            // Round the age up. That makes the span's end earlier, which is the safe direction.
            complete_until_ago_ms: complete.map(|span| ago_ms(span.until, now) + 1),
            complete_from_ago_ms: complete
                .and_then(|span| span.from)
                .map(|at| ago_ms(at, now)),
            has_more: answer.has_more,
        }))
    }

    async fn recall_more(
        &self,
        request: Request<RecallMoreRequest>,
    ) -> Result<Response<RecallResponse>, Status> {
        let RecallMoreRequest {
            envelope,
            source,
            after,
        } = request.get_ref();
        self.0.consensus.check_from(&request, envelope)?;
        let page = source.and_then(|source| {
            self.0
                .renewals()
                .page(source_of(&source), after.map(session_of))
        });
        let (renewed, has_more) = page.ok_or(SourceRefusal::Superseded)?;
        Ok(Response::new(RecallResponse {
            renewals: Some(renewals_message(&renewed, clock::boot())),
            has_more,
            ..RecallResponse::default()
        }))
    }
}

impl Node {
    /// Returns how long ago a session was renewed, for display on any node. `None` unless the
    /// leader's updates are arriving.
    pub fn renewed_ago(&self, session: SessionKey) -> Option<Duration> {
        self.renewals().renewed_ago(session, clock::boot())
    }
}
