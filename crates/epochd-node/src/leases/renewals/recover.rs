//! A new leader asks the voters when each session was last renewed. `answers.rs` evaluates what
//! they say.
//!
//! **Invariant: a session's time is computed from all informed answers, or not at all.** An answer
//! is informed if it has the last leader's renewals. A session's latest renewal may be in just one
//! of those answers, so using only the others could expire the session early. Large tables come in
//! pages. The answers' pages are read in step, and a session is computed only once every answer's
//! pages cover it. If a page cannot be fetched, the recovery is given up, and the remaining
//! sessions get a full TTL.
//!
//! Every wait here is bounded: a failed recovery only lets dead sessions live longer, but the
//! cluster serves nobody until the first pages are in.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use epoch_core::NodeId;
use epoch_proto::raft::{RecallMoreRequest, RecallRequest};
use epochd_consensus::{ClusterView, clock};
use epochd_machine::{Leadership, SessionKey};
use futures::stream::{FuturesUnordered, StreamExt as _};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tonic::Status;

use super::answers::{RecoveryAnswer, last_renewed};
use super::messages::{
    ANSWER_WITHIN, lease_client, other_voters, renewals_of, session_message, source_message,
    source_of, time_of_age,
};
use super::sequence::CompleteSpan;
use super::source::{RenewalSource, RenewalTimes};
use crate::node::Node;

/// If a majority has answered, but some of the answers lack the last leader's renewals, a new
/// leader waits this much longer for further answers.
const STRAGGLERS_WITHIN: Duration = Duration::from_millis(300);

/// How many times one peer is asked. After an outage, the first call can fail on what is left of
/// the old connection. Without a majority's answers, every dead session's TTL would restart.
const TRIES_MAX: u8 = 3;

/// One call to one peer.
struct Question {
    peer: NodeId,
    address: String,
    tries: u8,
}

/// A query in progress, in which a new leader asks the voters when each session was last renewed.
pub(crate) struct RenewalRecovery {
    leadership: Leadership,
    asking: FuturesUnordered<JoinHandle<(Question, Result<RecoveryAnswer, Status>)>>,
}

impl RenewalRecovery {
    /// Sends the query at once, so that the answers arrive while the leader commits its first
    /// batch.
    pub(crate) fn begin(node: &Arc<Node>, leadership: Leadership) -> Self {
        let asking = FuturesUnordered::new();
        let recovery = Self { leadership, asking };
        for (peer, address) in other_voters(node, &node.consensus.view_now()) {
            let question = Question {
                peer,
                address,
                tries: 0,
            };
            recovery.ask(node, question);
        }
        recovery
    }

    fn ask(&self, node: &Arc<Node>, mut question: Question) {
        let node = Arc::clone(node);
        let term = self.leadership.term;
        question.tries += 1;
        self.asking.push(tokio::spawn(async move {
            let asking = first_answer(&node, question.peer, &question.address, term);
            let late = |_elapsed| Err(Status::deadline_exceeded("no answer"));
            let answer = timeout(ANSWER_WITHIN, asking).await.unwrap_or_else(late);
            (question, answer)
        }));
    }

    /// Waits for a majority's answers. Call this once the first batch is applied: only then does
    /// the state show who led before. Returns `None` if the previous leader is unknown, or if there
    /// is a later leadership.
    pub(crate) async fn finish(mut self, node: &Arc<Node>) -> Option<RecoveredRenewals> {
        let view = node.consensus.view_now();
        let earlier = node.state.read().led_before(self.leadership);
        let last_to_serve = node.renewals().last_to_serve(&earlier);
        // Do this before any early return, because it also makes this node's own table refuse earlier
        // leaders.
        let own = node
            .renewals()
            .answer_recovery(node.id, self.leadership, clock::boot())?;
        let last = RenewalSource {
            leadership: last_to_serve?,
            membership: view.membership,
        };
        let is_majority =
            |asked: &BTreeSet<NodeId>| view.voters.has_majority(|voter| asked.contains(&voter));
        let mut answers = vec![own];
        // Either wait may time out. `last_renewed` checks for itself what the answers prove.
        let any = self.gather(node, &mut answers, is_majority, |_| true);
        let _has_majority = timeout(ANSWER_WITHIN, any).await;
        let informed = self.gather(node, &mut answers, is_majority, |answer| {
            answer.is_informed(last)
        });
        let _all_are_informed = timeout(STRAGGLERS_WITHIN, informed).await;
        for answer in &mut answers {
            if !answer.is_informed(last) {
                // This answer's renewals are not used, so its further pages are not needed.
                answer.has_more = false;
            }
        }
        Some(RecoveredRenewals {
            answers,
            taken: None,
            view,
            last,
            answered_at: clock::boot(),
        })
    }

    /// Collects answers until a majority of the voters has given answers that pass the given test,
    /// or until no more answers can come.
    async fn gather(
        &mut self,
        node: &Arc<Node>,
        answers: &mut Vec<RecoveryAnswer>,
        is_majority: impl Fn(&BTreeSet<NodeId>) -> bool,
        counts: impl Fn(&RecoveryAnswer) -> bool,
    ) {
        let counting = |answers: &[RecoveryAnswer]| {
            let counting = answers.iter().filter(|answer| counts(answer));
            counting.map(|answer| answer.node).collect()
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

/// Asks one peer, and converts the ages in its answer to this node's clock.
async fn first_answer(
    node: &Node,
    peer: NodeId,
    address: &str,
    term: u64,
) -> Result<RecoveryAnswer, Status> {
    let request = RecallRequest {
        envelope: Some(node.consensus.envelope(peer)),
        term,
        takes_pages: true,
    };
    let asked = clock::boot();
    let answer = lease_client(node, peer, address)?.recall(request).await?;
    let answer = answer.into_inner();
    let now = clock::boot();
    // Compute the end of the complete span from the time when the request was sent, so that network
    // delay shrinks the span instead of widening it.
    let until = answer
        .complete_until_ago_ms
        .and_then(|ago_ms| asked.checked_sub(Duration::from_millis(ago_ms)));
    let from = answer
        .complete_from_ago_ms
        .map(|ago_ms| time_of_age(ago_ms, now));
    Ok(RecoveryAnswer {
        node: peer,
        source: answer.source.map(|source| source_of(&source)),
        begun: time_of_age(answer.begun_ago_ms, now),
        source_alive: time_of_age(answer.heard_ago_ms, now),
        complete: until.map(|until| CompleteSpan { from, until }),
        renewed: renewals_of(&answer.renewals.unwrap_or_default(), now),
        has_more: answer.has_more,
    })
}

/// The answers from a majority of the voters. Their pages are read side by side, in the order of
/// the sessions.
pub(crate) struct RecoveredRenewals {
    /// The answers, each with the unread rest of its current page.
    answers: Vec<RecoveryAnswer>,
    /// The last session that [`Self::take`] has returned.
    taken: Option<SessionKey>,
    view: ClusterView,
    /// The previous leadership that served, with the current membership.
    last: RenewalSource,
    answered_at: Duration,
}

impl RecoveredRenewals {
    /// Returns the last session that all current pages cover; `None` if they are the last pages.
    pub(crate) fn covered(&self) -> Option<SessionKey> {
        let cut_off = self.answers.iter().filter(|answer| answer.has_more);
        cut_off
            .filter_map(|answer| Some(answer.renewed.last()?.0))
            .min()
    }

    /// Removes and returns the last renewals of the sessions up to `last`, or of all sessions if it
    /// is `None`. The current pages must cover that range. A session that is missing from the
    /// result may have been renewed just now.
    pub(crate) fn take(&mut self, last: Option<SessionKey>) -> BTreeMap<SessionKey, Duration> {
        let piece = |answer: &mut RecoveryAnswer| {
            let count = answer
                .renewed
                .partition_point(|(key, _)| last.is_none_or(|last| *key <= last));
            let renewed = answer.renewed.drain(..count).collect();
            RecoveryAnswer { renewed, ..*answer }
        };
        let pieces: Vec<_> = self.answers.iter_mut().map(piece).collect();
        self.taken = last;
        let is_majority = |asked: &BTreeSet<NodeId>| {
            self.view
                .voters
                .has_majority(|voter| asked.contains(&voter))
        };
        last_renewed(&pieces, is_majority, self.last, self.answered_at)
    }

    /// Fetches the next page of each answer whose current page is used up. Returns `None` if a page
    /// cannot be fetched, because the other answers alone could show a renewal as earlier than it
    /// was.
    pub(crate) async fn fetch_next_pages(mut self, node: &Node) -> Option<Self> {
        for answer in &mut self.answers {
            let needs_page = answer.has_more && answer.renewed.is_empty();
            if !needs_page {
                continue;
            }
            let source = answer.source?;
            let (page, has_more) = if answer.node == node.id {
                node.renewals().page(source, self.taken)?
            } else {
                let address = &self.view.members.get(&answer.node)?.addresses.peer;
                next_page(node, answer.node, address, source, self.taken).await?
            };
            answer.renewed = page;
            answer.has_more = has_more;
        }
        Some(self)
    }
}

/// Fetches a peer's page of renewals after the session `after`, and whether more pages follow.
async fn next_page(
    node: &Node,
    peer: NodeId,
    address: &str,
    source: RenewalSource,
    after: Option<SessionKey>,
) -> Option<(RenewalTimes, bool)> {
    let request = RecallMoreRequest {
        envelope: Some(node.consensus.envelope(peer)),
        source: Some(source_message(source)),
        after: after.map(session_message),
    };
    let mut client = lease_client(node, peer, address).ok()?;
    let Ok(Ok(response)) = timeout(ANSWER_WITHIN, client.recall_more(request)).await else {
        return None;
    };
    let page = response.into_inner();
    let renewed = renewals_of(&page.renewals?, clock::boot());
    Some((renewed, page.has_more))
}
