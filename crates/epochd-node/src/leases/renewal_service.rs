//! Takes the leader's notes of renewals, and answers a new leader's recall.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use epoch_consensus::clock;
use epoch_machine::Leadership;
use epoch_proto::raft::lease_service_server::LeaseService;
use epoch_proto::raft::{
    Envelope, FillRequest, LeaseSource, NoteRequest, NoteResponse, RecallMoreRequest,
    RecallRequest, RecallResponse,
};
use futures::stream::BoxStream;
use tonic::{Request, Response, Status, Streaming};

use super::note_sequence::NoteSequence;
use super::renewal_messages::{
    ages, ago_ms, delay_ends, filling_message, filling_of, session_of, source_message, source_of,
    times,
};
use super::renewals::{NoteResult, NoteSource, RenewalTable, RenewalTimes};
use crate::node::Node;

/// Serves `LeaseService` to peers.
#[derive(Debug, Clone)]
pub struct RenewalServer(pub Arc<Node>);

fn superseded() -> Status {
    Status::failed_precondition("there is a later leadership")
}

impl RenewalServer {
    fn check_source<T>(
        &self,
        call: &Request<T>,
        envelope: &Option<Envelope>,
        source: Option<LeaseSource>,
    ) -> Result<NoteSource, Status> {
        let from = self.0.consensus.check_from(call, envelope)?;
        let source = source.map(|source| source_of(&source));
        let source = source.filter(|source| source.leadership.node == from);
        let source =
            source.ok_or_else(|| Status::invalid_argument("the source is another node"))?;
        // Refuse a leader older than the vote on disk: after a restart, this node no longer knows
        // what it had noted for a later one. Accept a newer leader even before following it. That
        // takes the quiet second after a start, and the leader may fail within it.
        if self.0.consensus.view_now().voted > source.leadership {
            return Err(Status::unavailable("this node follows a later leader"));
        }
        Ok(source)
    }

    /// Drops the sessions that have already ended: no later event would remove them. Hold the table's lock
    /// from here until the others are in it.
    fn without_ended(&self, mut renewed: RenewalTimes) -> RenewalTimes {
        let state = self.0.state.read();
        renewed.retain(|(session, _)| session.index > state.index() || state.has(*session));
        renewed
    }

    /// What this node still lacks.
    fn response(&self, renewals: &RenewalTable, wants_whole: bool) -> NoteResponse {
        NoteResponse {
            wants_whole,
            takes_pieces: true,
            filling: renewals.filling().map(filling_message),
            lacks_delays_after: self.0.delays().lacks_after().map(str::to_owned),
        }
    }

    fn take_note<T>(
        &self,
        call: &Request<T>,
        request: &NoteRequest,
    ) -> Result<NoteResponse, Status> {
        let (source, now) = (
            self.check_source(call, &request.envelope, request.source)?,
            clock::boot(),
        );
        let renewed = request.renewals.as_ref().map(|ages| times(ages, now));
        let mut renewals = self.0.renewals();
        let renewed = self.without_ended(renewed.unwrap_or_default());
        let sent = Duration::from_millis(request.sent_ms);
        let sequence = NoteSequence {
            number: request.number,
            after_answer: request.after_answer,
        };
        if request.begins_pieces {
            renewals.begin_pieces(source, request.number);
        }
        let wants_whole =
            match renewals.note(source, sequence, request.whole, &renewed, (sent, now)) {
                NoteResult::Yes => false,
                NoteResult::WantsWhole => true,
                NoteResult::Superseded => return Err(superseded()),
            };
        self.0
            .delays()
            .record_ends(delay_ends(&request.delays, now));
        Ok(self.response(&renewals, wants_whole))
    }
}

#[tonic::async_trait]
impl LeaseService for RenewalServer {
    async fn note(&self, request: Request<NoteRequest>) -> Result<Response<NoteResponse>, Status> {
        self.take_note(&request, request.get_ref())
            .map(Response::new)
    }

    type NoteStreamStream = BoxStream<'static, Result<NoteResponse, Status>>;

    async fn note_stream(
        &self,
        request: Request<Streaming<NoteRequest>>,
    ) -> Result<Response<Self::NoteStreamStream>, Status> {
        let this = self.clone();
        Ok(self.0.consensus.answer_each(request, move |call, note| {
            ready(this.take_note(&call, &note))
        }))
    }

    async fn fill(&self, request: Request<FillRequest>) -> Result<Response<NoteResponse>, Status> {
        let (piece, now) = (request.get_ref(), clock::boot());
        let source = self.check_source(&request, &piece.envelope, piece.source)?;
        let mut renewals = self.0.renewals();
        if let Some((at, ages)) = piece.filling.zip(piece.renewals.as_ref()) {
            let renewed = times(ages, now);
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
        let RecallRequest {
            envelope,
            term,
            takes_pages,
        } = request.get_ref();
        let node = self.0.consensus.check_from(&request, envelope)?;
        let (mut renewals, now) = (self.0.renewals(), clock::boot());
        let recalled = renewals.recall(self.0.id, Leadership { term: *term, node }, now);
        let mut recalled = recalled.ok_or_else(superseded)?;
        if recalled.has_more && !takes_pages {
            (recalled.renewed, recalled.has_more) = (renewals.whole(), false);
        }
        drop(renewals);
        let complete = recalled.complete;
        Ok(Response::new(RecallResponse {
            source: recalled.source.map(source_message),
            begun_ago_ms: ago_ms(recalled.begun, now),
            heard_ago_ms: ago_ms(recalled.source_alive, now),
            renewals: Some(ages(&recalled.renewed, now)),
            // Rounded up, because an earlier time is the safe side here.
            complete_until_ago_ms: complete.map(|it| ago_ms(it.until, now) + 1),
            complete_from_ago_ms: complete.and_then(|it| it.from).map(|at| ago_ms(at, now)),
            has_more: recalled.has_more,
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
        let (renewed, has_more) = page.ok_or_else(superseded)?;
        Ok(Response::new(RecallResponse {
            renewals: Some(ages(&renewed, clock::boot())),
            has_more,
            ..RecallResponse::default()
        }))
    }
}
