//! Replicates renewals. The leader sends them to a majority in a *note*, and a new leader *recalls*
//! them from a majority.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use epoch_consensus::{ClusterView, PEER_MESSAGE_BYTES_MAX, Traffic};
use epoch_core::{Epoch, NodeId};
use epoch_machine::{Leadership, SessionKey};
use epoch_proto::raft::lease_service_client::LeaseServiceClient;
use epoch_proto::raft::lease_service_server::LeaseService;
use epoch_proto::raft::{
    DelayLeft, LeaseSource, NoteRequest, NoteResponse, RecallRequest, RecallResponse, Renewals,
};
use futures::stream::{BoxStream, FuturesUnordered, StreamExt as _};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status, Streaming};

use super::Node;
use super::note_sequence::{CompleteSpan, NoteSequence, SentNotes};
use super::renewals::{NoteResult, NoteSource, RecallAnswer, RenewalTimes, last_renewed};
use crate::clock;

/// For a note or a recall, on a new connection. A leader without a majority is silenced sooner.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// How long a new leader that has a majority's answers waits for more, if some of those lack the last
/// leader's notes.
const STRAGGLERS_WITHIN: Duration = Duration::from_millis(300);

/// Serves `LeaseService` to peers.
#[derive(Debug, Clone)]
pub(crate) struct RenewalServer(pub(crate) Arc<Node>);

fn superseded() -> Status {
    Status::failed_precondition("there is a later leadership")
}

impl RenewalServer {
    fn take_note<T>(
        &self,
        call: &Request<T>,
        request: &NoteRequest,
    ) -> Result<NoteResponse, Status> {
        let from = self.0.consensus.check_from(call, &request.envelope)?;
        let source = request.source.map(|source| source_of(&source));
        let source = source.filter(|source| source.leadership.node == from);
        let source =
            source.ok_or_else(|| Status::invalid_argument("the source is another node"))?;
        // Refuse a leader older than the vote on disk: after a restart, this node no longer knows
        // what it had noted for a later one. Accept a newer leader even before following it. That
        // takes the quiet second after a start, and the leader may fail within it.
        if self.0.consensus.view_now().voted > source.leadership {
            return Err(Status::unavailable("this node follows a later leader"));
        }
        let now = clock::boot();
        let mut renewed = request
            .renewals
            .as_ref()
            .map_or_else(Vec::new, |ages| times(ages, now));
        let mut renewals = self.0.renewals();
        {
            // Drop sessions that have already ended: no later event would remove them.
            let state = self.0.state.read();
            renewed.retain(|(session, _)| session.index > state.index() || state.has(*session));
        }
        let sent = Duration::from_millis(request.sent_ms);
        let sequence = NoteSequence {
            number: request.number,
            after_answer: request.after_answer,
        };
        let wants_whole =
            match renewals.note(source, sequence, request.whole, &renewed, (sent, now)) {
                NoteResult::Yes => false,
                NoteResult::WantsWhole => true,
                NoteResult::Superseded => return Err(superseded()),
            };
        drop(renewals);
        let mut delays = self.0.delays();
        for delay in &request.delays {
            if let (Ok(scope), Ok(epoch)) = (delay.scope.parse(), Epoch::new(delay.epoch)) {
                let until = now + Duration::from_millis(delay.left_ms);
                delays.record_end(scope, epoch, until);
            }
        }
        Ok(NoteResponse { wants_whole })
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

    async fn recall(
        &self,
        request: Request<RecallRequest>,
    ) -> Result<Response<RecallResponse>, Status> {
        let RecallRequest { envelope, term } = request.get_ref();
        let node = self.0.consensus.check_from(&request, envelope)?;
        let leadership = Leadership { term: *term, node };
        let recalled = self.0.renewals().recall(self.0.id, leadership);
        let recalled = recalled.ok_or_else(superseded)?;
        let now = clock::boot();
        let complete = recalled.complete;
        Ok(Response::new(RecallResponse {
            source: recalled.source.map(source_message),
            begun_ago_ms: ago_ms(recalled.begun, now),
            heard_ago_ms: ago_ms(recalled.source_alive, now),
            renewals: Some(ages(&recalled.renewed, now)),
            // Rounded up, because an earlier time is the safe side here.
            complete_until_ago_ms: complete.map(|it| ago_ms(it.until, now) + 1),
            complete_from_ago_ms: complete.and_then(|it| it.from).map(|at| ago_ms(at, now)),
        }))
    }
}

/// Sends renewals to the voters, and returns whether a majority has noted them. A node of a version
/// without this service counts, since it cannot answer a [`Recall`] either.
pub(super) async fn note(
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

/// Sends one note, and then all renewals if the peer asks for them. Returns `peer` on success.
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
            whole: false,
            renewals: Some(ages(renewed, now)),
            delays: Vec::new(),
            sent_ms: clock::ms(now),
            number: sequence.number,
            after_answer: sequence.after_answer,
        }
    };
    let noting = node.notes.send(
        (peer, &address),
        client.clone(),
        request(&renewed),
        async |mut client, all| client.note_stream(all).await,
        async |mut client, one| client.note(one).await,
    );
    match noting.await {
        Ok(response) if response.wants_whole => {}
        Err(status) if status.code() != Code::Unimplemented => return Err(status),
        Ok(_) | Err(_) => return Ok(peer),
    }
    let whole = node.renewals().whole();
    let whole = NoteRequest {
        whole: true,
        delays: delays(&node),
        ..request(&whole)
    };
    client.note(whole).await.map(|_noted| peer)
}

fn delays(node: &Node) -> Vec<DelayLeft> {
    let now = clock::boot();
    let delays = node.delays();
    let left = delays.all().map(|(scope, epoch, until)| DelayLeft {
        scope: scope.to_string(),
        epoch: epoch.get(),
        // Rounded up: never earlier than the true end.
        left_ms: ago_ms(now, until) + 1,
    });
    left.collect()
}

/// A new leader's question to the voters: when was each session last renewed?
pub(super) struct Recall {
    leadership: Leadership,
    asking: FuturesUnordered<JoinHandle<Result<RecallAnswer, Status>>>,
}

impl Recall {
    /// Asks at once, so that the answers arrive while the leader commits its first batch.
    pub(super) fn begin(node: &Arc<Node>, leadership: Leadership) -> Self {
        let view = node.consensus.view_now();
        let asking = others(node, &view).map(|(peer, address)| {
            let asking = recall_from(Arc::clone(node), peer, address, leadership.term);
            let late = |_elapsed| Err(Status::deadline_exceeded("no answer"));
            tokio::spawn(async move { timeout(ANSWER_WITHIN, asking).await.unwrap_or_else(late) })
        });
        let asking = asking.collect();
        Self { leadership, asking }
    }

    /// Call this after that batch. A session that is missing from the result may have been renewed
    /// just now.
    pub(super) async fn finish(mut self, node: &Node) -> BTreeMap<SessionKey, Duration> {
        let view = node.consensus.view_now();
        let led = node.state.read().led_before(self.leadership);
        let before = node.renewals().last_to_serve(&led);
        let own = node.renewals().recall(node.id, self.leadership);
        let (Some(before), Some(own)) = (before, own) else {
            return BTreeMap::new();
        };
        let last = NoteSource {
            leadership: before,
            membership: view.membership,
        };
        let is_majority =
            |asked: &BTreeSet<NodeId>| view.voters.has_majority(|voter| asked.contains(&voter));
        let mut answers = vec![own];
        self.gather(&mut answers, is_majority, |_| true).await;
        let informed = self.gather(&mut answers, is_majority, |one| one.is_informed(last));
        let _all_are_informed = timeout(STRAGGLERS_WITHIN, informed).await;
        last_renewed(&answers, is_majority, last, clock::boot())
    }

    /// Collects answers until those that count are a majority, or there are no more.
    async fn gather(
        &mut self,
        answers: &mut Vec<RecallAnswer>,
        is_majority: impl Fn(&BTreeSet<NodeId>) -> bool,
        counts: impl Fn(&RecallAnswer) -> bool,
    ) {
        let counting = |answers: &[RecallAnswer]| {
            let counting = answers.iter().filter(|one| counts(one));
            counting.map(|one| one.node).collect()
        };
        while !is_majority(&counting(answers))
            && let Some(Ok(answer)) = self.asking.next().await
        {
            match answer {
                Ok(answer) => answers.push(answer),
                Err(status) => tracing::debug!(error = status.message(), "nothing recalled"),
            }
        }
    }
}

async fn recall_from(
    node: Arc<Node>,
    peer: NodeId,
    address: String,
    term: u64,
) -> Result<RecallAnswer, Status> {
    let request = RecallRequest {
        envelope: Some(node.consensus.envelope(peer)),
        term,
    };
    let asked = clock::boot();
    let answer = client(&node, peer, &address)?.recall(request).await?;
    let answer = answer.into_inner();
    let now = clock::boot();
    // Counted from the request, so that network delay makes it earlier.
    let until = answer
        .complete_until_ago_ms
        .and_then(|ago_ms| asked.checked_sub(Duration::from_millis(ago_ms)));
    let from = answer
        .complete_from_ago_ms
        .map(|ago_ms| before(ago_ms, now));
    Ok(RecallAnswer {
        node: peer,
        source: answer.source.map(|source| source_of(&source)),
        begun: before(answer.begun_ago_ms, now),
        source_alive: before(answer.heard_ago_ms, now),
        complete: until.map(|until| CompleteSpan { from, until }),
        renewed: times(&answer.renewals.unwrap_or_default(), now),
    })
}

/// The other voters, with their addresses.
fn others(node: &Node, view: &ClusterView) -> impl Iterator<Item = (NodeId, String)> {
    let voters = view
        .members
        .iter()
        .filter(|(peer, member)| member.voter && **peer != node.id);
    voters.map(|(peer, member)| (*peer, member.addresses.peer.clone()))
}

fn client(node: &Node, peer: NodeId, address: &str) -> Result<LeaseServiceClient<Channel>, Status> {
    let channel = node.consensus.channel(peer, address, Traffic::Calls);
    let channel = channel.map_err(|error| Status::unavailable(error.to_string()))?;
    Ok(LeaseServiceClient::new(channel).max_decoding_message_size(PEER_MESSAGE_BYTES_MAX))
}

fn source_message(source: NoteSource) -> LeaseSource {
    LeaseSource {
        term: source.leadership.term,
        node: source.leadership.node,
        membership: source.membership,
    }
}

fn source_of(message: &LeaseSource) -> NoteSource {
    let (term, node) = (message.term, message.node);
    NoteSource {
        leadership: Leadership { term, node },
        membership: message.membership,
    }
}

fn ago_ms(at: Duration, now: Duration) -> u64 {
    clock::ms(now.saturating_sub(at))
}

/// The boot time `ago_ms` before `now`. A time before this machine's boot becomes the boot: later
/// is the safe side.
fn before(ago_ms: u64, now: Duration) -> Duration {
    now.saturating_sub(Duration::from_millis(ago_ms))
}

fn ages(renewed: &[(SessionKey, Duration)], now: Duration) -> Renewals {
    let mut ages = Renewals::default();
    for (session, at) in renewed {
        ages.indexes.push(session.index);
        ages.offsets.push(session.offset);
        ages.ages_ms.push(ago_ms(*at, now));
    }
    ages
}

fn times(ages: &Renewals, now: Duration) -> RenewalTimes {
    let sessions = ages.indexes.iter().zip(&ages.offsets);
    sessions
        .zip(&ages.ages_ms)
        .map(|((&index, &offset), &ago_ms)| (SessionKey { index, offset }, before(ago_ms, now)))
        .collect()
}
