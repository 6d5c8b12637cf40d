//! Renewals between nodes: the leader has a majority note them, and a new leader asks a majority.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use epoch_core::{Epoch, NodeId};
use epoch_machine::{Leadership, SessionKey};
use epoch_proto::raft::lease_service_client::LeaseServiceClient;
use epoch_proto::raft::lease_service_server::LeaseService;
use epoch_proto::raft::{
    DelayLeft, Envelope, LeaseSource, NoteRequest, NoteResponse, RecallRequest, RecallResponse,
    Renewals,
};
use futures::stream::{FuturesUnordered, StreamExt as _};
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use super::Node;
use super::note_sequence::{Complete, Place, Sent};
use super::renewals::{Noted, Recalled, Renewed, Source, last_renewed};
use crate::clock;
use crate::raft::{Line, PEER_MESSAGE_BYTES_MAX, View};
use crate::tls::PeerName;

/// A leader that no majority answers for so long has fallen silent.
const NOTE_WITHIN: Duration = Duration::from_secs(1);
/// So long a new leader waits for nodes that may know more than a majority does.
const RECALL_WITHIN: Duration = Duration::from_millis(300);

/// Serves peers.
#[derive(Debug, Clone)]
pub(crate) struct LeaseNotes(pub(crate) Arc<Node>);

impl LeaseNotes {
    /// The node that sent it.
    fn open(
        &self,
        sender: Option<&PeerName>,
        envelope: Option<Envelope>,
    ) -> Result<NodeId, Status> {
        let envelope = envelope.ok_or_else(|| Status::invalid_argument("no envelope"))?;
        self.0.consensus.check_from(sender, &envelope)?;
        Ok(envelope.from)
    }
}

fn superseded() -> Status {
    Status::failed_precondition("there is a later leadership")
}

#[tonic::async_trait]
impl LeaseService for LeaseNotes {
    async fn note(&self, request: Request<NoteRequest>) -> Result<Response<NoteResponse>, Status> {
        let sender = request.extensions().get().copied();
        let request = request.into_inner();
        let from = self.open(sender.as_ref(), request.envelope)?;
        let source = request.source.map(|source| source_of(&source));
        let source = source.filter(|source| source.leadership.node == from);
        let source =
            source.ok_or_else(|| Status::invalid_argument("the source is another node"))?;
        // The vote on its disk survives a restart: an older leader is refused, since it does not know what
        // this node had noted for a later one. A newer leader is accepted before this node follows it,
        // which takes the quiet second after a start: that leader may fail within it.
        if self.0.consensus.view_now().voted > source.leadership {
            return Err(Status::unavailable("this node follows a later leader"));
        }
        let now = clock::boot();
        let mut renewed = times(&request.renewals.unwrap_or_default(), now);
        let mut renewals = self.0.renewals();
        {
            // One that has ended must not stay for good: nothing would remove it.
            let state = self.0.state.read();
            renewed.retain(|(session, _)| session.index > state.index() || state.has(*session));
        }
        let sent = Duration::from_millis(request.sent_ms);
        let place = Place {
            number: request.number,
            after_answer: request.after_answer,
        };
        let wants_whole = match renewals.note(source, place, request.whole, &renewed, (sent, now)) {
            Noted::Yes => false,
            Noted::WantsWhole => true,
            Noted::Superseded => return Err(superseded()),
        };
        drop(renewals);
        let mut delays = self.0.delays();
        for delay in request.delays {
            if let Ok(epoch) = Epoch::new(delay.epoch) {
                let until = now + Duration::from_millis(delay.left_ms);
                delays.told(delay.scope.into(), epoch, until);
            }
        }
        Ok(Response::new(NoteResponse { wants_whole }))
    }

    async fn recall(
        &self,
        request: Request<RecallRequest>,
    ) -> Result<Response<RecallResponse>, Status> {
        let sender = request.extensions().get().copied();
        let RecallRequest { envelope, term } = request.into_inner();
        let node = self.open(sender.as_ref(), envelope)?;
        let leadership = Leadership { term, node };
        let recalled = self.0.renewals().recall(self.0.id, leadership);
        let recalled = recalled.ok_or_else(superseded)?;
        let now = clock::boot();
        let complete = recalled.complete;
        Ok(Response::new(RecallResponse {
            source: recalled.source.map(source_message),
            begun_ago_ms: ago_ms(recalled.begun, now),
            heard_ago_ms: ago_ms(recalled.heard, now),
            renewals: Some(ages(&recalled.renewed, now)),
            // Rounded up: here earlier is safe.
            complete_until_ago_ms: complete.map(|it| ago_ms(it.until, now) + 1),
            complete_from_ago_ms: complete.and_then(|it| it.from).map(|at| ago_ms(at, now)),
        }))
    }
}

/// Has a majority note renewals of this node's leadership. Whether it has: a node of a version that
/// notes nothing counts, since it cannot answer [`recall`] either.
pub(super) async fn note(
    node: &Arc<Node>,
    leadership: Leadership,
    sent: &mut Sent,
    renewed: Renewed,
) -> bool {
    // A leader whose process was stopped may have been replaced: it must not claim that it served until now.
    if !node.consensus.contact().may_speak(leadership) {
        return false;
    }
    let view = node.consensus.view_now();
    let source = Source {
        leadership,
        membership: view.membership,
    };
    if !node.renewals().note_own(source, &renewed, clock::boot()) {
        return false;
    }
    let renewed = Arc::new(renewed);
    let place = sent.begin();
    // On tasks of their own: those that are late note it as well.
    let mut noting: FuturesUnordered<_> = others(node, &view)
        .map(|(peer, address)| {
            let telling = tell(
                Arc::clone(node),
                peer,
                address,
                source,
                place(peer),
                Arc::clone(&renewed),
            );
            tokio::spawn(tokio::time::timeout(NOTE_WITHIN, telling))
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

/// The peer, once it has noted it.
async fn tell(
    node: Arc<Node>,
    peer: NodeId,
    address: String,
    source: Source,
    place: Place,
    renewed: Arc<Renewed>,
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
            number: place.number,
            after_answer: place.after_answer,
        }
    };
    match client.note(request(&renewed)).await {
        Ok(response) if response.get_ref().wants_whole => {}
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
        // No earlier than the truth: what is cut off is less than this.
        left_ms: ago_ms(now, until) + 1,
    });
    left.collect()
}

/// When sessions were last renewed, from a majority. Those that are not among them, or all if no
/// majority knows, may have been until now.
pub(super) async fn recall(
    node: &Arc<Node>,
    leadership: Leadership,
) -> BTreeMap<SessionKey, Duration> {
    let view = node.consensus.view_now();
    let led = node.state.read().led_before(leadership);
    let before = node.renewals().last_to_serve(&led);
    let own = node.renewals().recall(node.id, leadership);
    let (Some(before), Some(own)) = (before, own) else {
        return BTreeMap::new();
    };
    let last = Source {
        leadership: before,
        membership: view.membership,
    };
    let is_majority =
        |asked: &BTreeSet<NodeId>| view.voters.has_majority(|voter| asked.contains(&voter));
    let mut asking: FuturesUnordered<_> = others(node, &view)
        .map(|(peer, address)| ask(node, peer, address, leadership.term))
        .collect();
    let mut answers = vec![own];
    let gathering = async {
        let informed = |answers: &[Recalled]| {
            let informed = answers.iter().filter(|one| one.source == Some(last));
            is_majority(&informed.map(|one| one.node).collect())
        };
        while !informed(&answers)
            && let Some(answer) = asking.next().await
        {
            match answer {
                Ok(answer) => answers.push(answer),
                Err(status) => tracing::debug!(error = status.message(), "nothing recalled"),
            }
        }
    };
    let _ = tokio::time::timeout(RECALL_WITHIN, gathering).await;
    last_renewed(&answers, is_majority, last, clock::boot())
}

async fn ask(
    node: &Arc<Node>,
    peer: NodeId,
    address: String,
    term: u64,
) -> Result<Recalled, Status> {
    let request = RecallRequest {
        envelope: Some(node.consensus.envelope(peer)),
        term,
    };
    let asked = clock::boot();
    let answer = client(node, peer, &address)?.recall(request).await?;
    let answer = answer.into_inner();
    let now = clock::boot();
    // Counted from the request, so that the time on the wire makes it earlier.
    let until = answer
        .complete_until_ago_ms
        .and_then(|ago_ms| asked.checked_sub(Duration::from_millis(ago_ms)));
    let from = answer
        .complete_from_ago_ms
        .map(|ago_ms| before(ago_ms, now));
    Ok(Recalled {
        node: peer,
        source: answer.source.map(|source| source_of(&source)),
        begun: before(answer.begun_ago_ms, now),
        heard: before(answer.heard_ago_ms, now),
        complete: until.map(|until| Complete { from, until }),
        renewed: times(&answer.renewals.unwrap_or_default(), now),
    })
}

/// The other voters, with their addresses.
fn others(node: &Node, view: &View) -> impl Iterator<Item = (NodeId, String)> {
    let own = node.id;
    let voters = view.members.iter().filter(|(_, member)| member.voter);
    voters
        .filter(move |(peer, _)| **peer != own)
        .map(|(peer, member)| (*peer, member.addresses.peer.clone()))
        .collect::<Vec<_>>()
        .into_iter()
}

fn client(node: &Node, peer: NodeId, address: &str) -> Result<LeaseServiceClient<Channel>, Status> {
    let channel = node.consensus.channel(peer, address, Line::Calls);
    let channel = channel.map_err(|error| Status::unavailable(error.to_string()))?;
    Ok(LeaseServiceClient::new(channel).max_decoding_message_size(PEER_MESSAGE_BYTES_MAX))
}

fn source_message(source: Source) -> LeaseSource {
    LeaseSource {
        term: source.leadership.term,
        node: source.leadership.node,
        membership: source.membership,
    }
}

fn source_of(message: &LeaseSource) -> Source {
    Source {
        leadership: Leadership {
            term: message.term,
            node: message.node,
        },
        membership: message.membership,
    }
}

fn ago_ms(at: Duration, now: Duration) -> u64 {
    clock::ms(now.saturating_sub(at))
}

/// A machine that was booted since then says it was at its boot: later is safe.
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

fn times(ages: &Renewals, now: Duration) -> Renewed {
    let sessions = ages.indexes.iter().zip(&ages.offsets);
    sessions
        .zip(&ages.ages_ms)
        .map(|((&index, &offset), &ago_ms)| (SessionKey { index, offset }, before(ago_ms, now)))
        .collect()
}
