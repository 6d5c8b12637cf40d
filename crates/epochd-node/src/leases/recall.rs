//! A new leader *recalls* from a majority when each session was last renewed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use epoch_consensus::{ClusterView, clock};
use epoch_core::NodeId;
use epoch_machine::{Leadership, SessionKey};
use epoch_proto::raft::{RecallMoreRequest, RecallRequest};
use futures::stream::{FuturesUnordered, StreamExt as _};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tonic::Status;

use super::note_sequence::CompleteSpan;
use super::renewal_messages::{
    ANSWER_WITHIN, before, client, others, session_message, source_message, source_of, times,
};
use super::renewals::{NoteSource, RecallAnswer, RenewalTimes, last_renewed};
use crate::node::Node;

/// How long a new leader that has a majority's answers waits for more, if some of those lack the last
/// leader's notes.
const STRAGGLERS_WITHIN: Duration = Duration::from_millis(300);

/// How often one peer is asked. After an outage, the first call can fail on what is left of the old
/// connection. Without a majority's answers, every dead session's TTL would restart.
const TRIES_MAX: u8 = 3;

/// One call to one peer.
struct Question {
    peer: NodeId,
    address: String,
    tries: u8,
}

/// A new leader's question to the voters: when was each session last renewed?
pub(crate) struct Recall {
    leadership: Leadership,
    asking: FuturesUnordered<JoinHandle<(Question, Result<RecallAnswer, Status>)>>,
}

impl Recall {
    /// Asks at once, so that the answers arrive while the leader commits its first batch.
    pub(crate) fn begin(node: &Arc<Node>, leadership: Leadership) -> Self {
        let asking = FuturesUnordered::new();
        let recall = Self { leadership, asking };
        for (peer, address) in others(node, &node.consensus.view_now()) {
            recall.ask(
                node,
                Question {
                    peer,
                    address,
                    tries: 0,
                },
            );
        }
        recall
    }

    fn ask(&self, node: &Arc<Node>, mut question: Question) {
        let (node, term) = (Arc::clone(node), self.leadership.term);
        question.tries += 1;
        self.asking.push(tokio::spawn(async move {
            let asking = recall_from(&node, question.peer, &question.address, term);
            let late = |_elapsed| Err(Status::deadline_exceeded("no answer"));
            let answer = timeout(ANSWER_WITHIN, asking).await.unwrap_or_else(late);
            (question, answer)
        }));
    }

    /// Call this after that batch. `None` if nothing is known.
    pub(crate) async fn finish(mut self, node: &Arc<Node>) -> Option<Recalled> {
        let view = node.consensus.view_now();
        let led = node.state.read().led_before(self.leadership);
        let before = node.renewals().last_to_serve(&led);
        let own = node
            .renewals()
            .recall(node.id, self.leadership, clock::boot());
        let (before, own) = (before?, own?);
        let last = NoteSource {
            leadership: before,
            membership: view.membership,
        };
        let is_majority =
            |asked: &BTreeSet<NodeId>| view.voters.has_majority(|voter| asked.contains(&voter));
        let mut answers = vec![own];
        let any = self.gather(node, &mut answers, is_majority, |_| true);
        let _has_majority = timeout(ANSWER_WITHIN, any).await;
        let informed = self.gather(node, &mut answers, is_majority, |one| one.is_informed(last));
        let _all_are_informed = timeout(STRAGGLERS_WITHIN, informed).await;
        for answer in answers.iter_mut().filter(|it| !it.is_informed(last)) {
            answer.has_more = false;
        }
        let (taken, at) = (None, clock::boot());
        Some(Recalled {
            answers,
            taken,
            view,
            last,
            at,
        })
    }

    /// Collects answers until those that count are a majority, or there are no more.
    async fn gather(
        &mut self,
        node: &Arc<Node>,
        answers: &mut Vec<RecallAnswer>,
        is_majority: impl Fn(&BTreeSet<NodeId>) -> bool,
        counts: impl Fn(&RecallAnswer) -> bool,
    ) {
        let counting = |answers: &[RecallAnswer]| {
            let counting = answers.iter().filter(|one| counts(one));
            counting.map(|one| one.node).collect()
        };
        while !is_majority(&counting(answers))
            && let Some(Ok((question, answer))) = self.asking.next().await
        {
            match answer {
                Ok(answer) => answers.push(answer),
                Err(_) if question.tries < TRIES_MAX => self.ask(node, question),
                Err(status) => tracing::debug!(error = status.message(), "nothing recalled"),
            }
        }
    }
}

async fn recall_from(
    node: &Node,
    peer: NodeId,
    address: &str,
    term: u64,
) -> Result<RecallAnswer, Status> {
    let request = RecallRequest {
        envelope: Some(node.consensus.envelope(peer)),
        term,
        takes_pages: true,
    };
    let asked = clock::boot();
    let answer = client(node, peer, address)?.recall(request).await?;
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
        has_more: answer.has_more,
    })
}

/// A majority's answers. Their pages are read side by side, in the order of the sessions.
pub(crate) struct Recalled {
    /// Each with what is left of its current page.
    answers: Vec<RecallAnswer>,
    /// The last session that was taken.
    taken: Option<SessionKey>,
    view: ClusterView,
    last: NoteSource,
    at: Duration,
}

impl Recalled {
    /// The last session that all current pages cover; `None` if they are the last pages.
    pub(crate) fn covered(&self) -> Option<SessionKey> {
        let cut_off = self.answers.iter().filter(|answer| answer.has_more);
        cut_off
            .filter_map(|answer| Some(answer.renewed.last()?.0))
            .min()
    }

    /// The last renewals of the sessions up to `last`, which must be covered; `None` is the end. A session
    /// that is missing may have been renewed just now.
    pub(crate) fn take(&mut self, last: Option<SessionKey>) -> BTreeMap<SessionKey, Duration> {
        let piece = |answer: &mut RecallAnswer| {
            let count = answer
                .renewed
                .partition_point(|(key, _)| last.is_none_or(|last| *key <= last));
            let renewed = answer.renewed.drain(..count).collect();
            RecallAnswer { renewed, ..*answer }
        };
        let pieces = Vec::from_iter(self.answers.iter_mut().map(piece));
        self.taken = last;
        let is_majority =
            |asked: &BTreeSet<NodeId>| self.view.voters.has_majority(|it| asked.contains(&it));
        last_renewed(&pieces, is_majority, self.last, self.at)
    }

    /// Fetches the next page of each answer that is used up. `None` if one cannot be had: the others alone
    /// could show a renewal as earlier than it was.
    pub(crate) async fn turn_pages(mut self, node: &Node) -> Option<Self> {
        for answer in self
            .answers
            .iter_mut()
            .filter(|it| it.has_more && it.renewed.is_empty())
        {
            let source = answer.source?;
            (answer.renewed, answer.has_more) = match answer.node == node.id {
                true => node.renewals().page(source, self.taken)?,
                false => {
                    let address = &self.view.members.get(&answer.node)?.addresses.peer;
                    next_page(node, (answer.node, address), source, self.taken).await?
                }
            };
        }
        Some(self)
    }
}

async fn next_page(
    node: &Node,
    (peer, address): (NodeId, &str),
    source: NoteSource,
    after: Option<SessionKey>,
) -> Option<(RenewalTimes, bool)> {
    let request = RecallMoreRequest {
        envelope: Some(node.consensus.envelope(peer)),
        source: Some(source_message(source)),
        after: after.map(session_message),
    };
    let mut client = client(node, peer, address).ok()?;
    let page = timeout(ANSWER_WITHIN, client.recall_more(request))
        .await
        .ok()?
        .ok()?
        .into_inner();
    Some((times(&page.renewals?, clock::boot()), page.has_more))
}
