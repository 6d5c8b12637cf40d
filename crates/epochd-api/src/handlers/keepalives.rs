//! Keepalives: renewing sessions' leases in batches, and the gRPC stream that also reports losses.

use std::future::ready;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use epoch_core::{GrantsDigest, Reason, SessionId};
use epoch_proto::{duration, v1};
use epochd_consensus::clock;
use epochd_machine::{CommandError, Leadership, SessionKey, State};
use epochd_net::quotas::QuotaPermit;
use epochd_node::events::notices::Notice;
use epochd_node::{Leases, RenewError, Renewal};
use futures::stream::{self, Stream, StreamExt as _};
use tokio_stream::wrappers::ReceiverStream;

use super::notified::Notified;
use crate::auth::access::{AccessTarget, check_session_owner};
use crate::context::Api;
use crate::error::{ApiError, Result};
use crate::fields::parse;
use crate::fields::reply::ReplyStream;
use crate::rpcs;

/// The most keepalives of one stream that are handled as one batch. A batch never waits to fill up.
const BATCH_MAX: usize = 512;
/// The most batches of one stream in flight. Further keepalives wait in the connection.
const BATCHES_IN_FLIGHT_MAX: usize = 16;

impl Api {
    /// Serves a gRPC keepalive stream: one reply for each keepalive, in order, with notices of
    /// losses in between.
    pub(crate) async fn keep_alive_stream(
        &self,
        requests: tonic::Streaming<v1::KeepAliveRequest>,
    ) -> Result<ReplyStream<v1::KeepAliveResponse>> {
        let permit = self.reserve_keepalive_stream()?;
        // End after the first decoding error, which tonic's stream would repeat forever.
        let requests = requests.scan(false, |ended, received| {
            let item = (!*ended).then_some(received);
            *ended = !matches!(item, Some(Ok(_)));
            ready(item)
        });
        let (subscription, notices) = self.node.notices.subscribe();
        let api = self.clone();
        let notified = Arc::new(Notified::new(subscription));
        let receiver = self.clone();
        let of_receiver = Arc::clone(&notified);
        // The replies must keep the order of the requests. A follower that forwards keepalives relies
        // on that order.
        let replies = in_batches(requests.map(|received| received.map(Keepalive::try_from)))
            .map(move |batch| api.clone().stream_replies(batch, Arc::clone(&notified)))
            .buffered(BATCHES_IN_FLIGHT_MAX)
            .flat_map(stream::iter);
        // Stop the notices once the credential is invalid. The client then opens a new stream with
        // its current credential, or is refused.
        let notices = ReceiverStream::new(notices)
            .take_while(move |_| ready(of_receiver.may_deliver(&receiver)));
        let notices = notices.map(|notice| Ok(notice_reply(notice)));
        let notices = notices.chain(stream::once(async { Err(missed_notice().into()) }));
        // The stream ends normally when the requests end, and with `missed_notice` when the notices
        // end.
        let replies = replies.map(Some).chain(stream::once(ready(None)));
        let all = stream::select(replies, notices.map(Some));
        Ok(Box::pin(all.scan(permit, |_permit, reply| ready(reply))))
    }

    /// Takes a permit from the quota of keepalive streams. A stream that a follower forwards needs
    /// none. Callers without a permission are not refused, because this node may not have applied their
    /// permission yet. They share a small quota.
    fn reserve_keepalive_stream(&self) -> Result<Option<QuotaPermit>> {
        if self.forwarded {
            return Ok(None);
        }
        let permit = match self.known_caller() {
            Some(caller) => self
                .node
                .quotas
                .keepalive_streams
                .try_acquire(caller.as_ref()),
            None => self.node.quotas.strangers_streams.try_acquire(None),
        };
        let why =
            "this node is at its limit of keepalive streams, or this principal has half of them";
        permit
            .map(Some)
            .ok_or_else(|| ApiError::new(Reason::Overloaded, why))
    }

    /// Answers one batch of a stream. A refusal is a reply; only a decoding error ends the stream.
    async fn stream_replies(
        self,
        batch: Vec<tonic::Result<Result<Keepalive>>>,
        notified: Arc<Notified>,
    ) -> Vec<tonic::Result<v1::KeepAliveResponse>> {
        let mut keepalives = Vec::with_capacity(batch.len());
        let mut accept = |keepalive: Keepalive| keepalives.push_mut(keepalive).session;
        let sessions: Vec<_> = batch
            .into_iter()
            .map(|received| received.map(|parsed| parsed.map(&mut accept)))
            .collect();
        let wanted = keepalives
            .iter()
            .filter(|keepalive| keepalive.notify)
            .map(|keepalive| keepalive.session);
        let unsettled = notified.subscribe(&self, wanted);
        let mut results = self.renew_all(keepalives).await.into_iter();
        let replies = sessions.into_iter().map(|session| {
            // Do not echo a malformed session id: it may be long, or contain part of a real id, which
            // is a secret.
            let (session, result) = match session? {
                Ok(session) => (Some(session), results.next().unwrap_or_else(missing_reply)),
                Err(malformed) => (None, Err(malformed)),
            };
            if let Some(session) = session.filter(|session| unsettled.contains(session)) {
                notified.settle(&self, session, result.is_ok());
            }
            let result = self.count_refusal(result);
            Ok(result.unwrap_or_else(|error| refusal_reply(session, error)))
        });
        replies.collect()
    }

    /// Renews one session. This is the handler of the JSON route.
    pub(crate) async fn keep_alive(
        &self,
        request: v1::KeepAliveRequest,
    ) -> Result<v1::KeepAliveResponse> {
        let reply = self.renew_all(vec![request.try_into()?]).await.pop();
        reply.unwrap_or_else(missing_reply)
    }

    /// Renews several sessions, and returns one reply for each request, in the same order. If a
    /// session is refused, its reply carries the refusal.
    pub(crate) async fn keep_alive_many(
        &self,
        requests: Vec<v1::KeepAliveRequest>,
    ) -> Result<Vec<v1::KeepAliveResponse>> {
        parse::session_count("keepalives", requests.len())?;
        let mut keepalives = Vec::with_capacity(requests.len());
        let accept = |request| Ok(keepalives.push_mut(Keepalive::try_from(request)?).session);
        let sessions: Vec<Result<SessionId>> = requests.into_iter().map(accept).collect();
        // If every keepalive is malformed, no access check runs. Fail the whole call, so that an
        // unauthenticated caller cannot obtain a long reply.
        if keepalives.is_empty()
            && let Some(Err(malformed)) = sessions.first()
        {
            return Err(malformed.clone());
        }
        let results = self.renew_all(keepalives).await;
        if let Some(refusal) = refusal_of_call(&results) {
            return Err(refusal.clone());
        }
        let mut results = results.into_iter();
        let replies = sessions.into_iter().map(|session| {
            let id = session.as_ref().ok().copied();
            let result = session.and_then(|_| results.next().unwrap_or_else(missing_reply));
            let result = self.count_refusal(result);
            result.unwrap_or_else(|error| refusal_reply(id, error))
        });
        Ok(replies.collect())
    }

    /// Renews a batch of sessions. Returns one result for each keepalive, in the same order.
    async fn renew_all(&self, keepalives: Vec<Keepalive>) -> Vec<Result<v1::KeepAliveResponse>> {
        let _timer = self.node.metrics.time_call(rpcs::KEEP_ALIVE.name);
        if keepalives.is_empty() {
            return Vec::new();
        }
        let arrived = clock::boot();
        let refused = |error: ApiError| keepalives.iter().map(|_| Err(error.clone())).collect();
        match self.remote_leader(Duration::ZERO) {
            Ok(None) => {}
            Ok(Some(leader)) => {
                let requests = keepalives.into_iter().map(|keepalive| keepalive.request);
                return leader.forward_keepalives(requests).await;
            }
            Err(error) => return refused(error),
        }
        let sessions = keepalives.iter().map(|keepalive| &keepalive.session);
        self.look_for_holders_key(sessions).await;
        let principal = match self.admit(rpcs::KEEP_ALIVE, AccessTarget::Nothing) {
            Ok(principal) => principal,
            Err(error) => return refused(Box::pin(self.confirm_denial(error)).await),
        };
        let Some(leadership) = self.node.serving() else {
            return refused(ApiError::not_leader());
        };
        // Renew the leases first, so that no session expires while a majority records the renewals.
        // Acknowledge the keepalives only after the majority has recorded them.
        let results: Vec<_> = {
            let state = self.node.state.read();
            let mut leases = self.node.leases();
            let renew = |keepalive: &Keepalive| {
                let session = &keepalive.session;
                let progress = keepalive.request.progress;
                check_session_owner(&state, principal.as_ref(), session).ok()?;
                renew(&state, &mut leases, leadership, session, progress, arrived)
            };
            keepalives.iter().map(renew).collect()
        };
        let renewed = keepalives.iter().zip(&results);
        let renewed = renewed.filter(|(_, result)| matches!(result, Some(Ok(()))));
        let renewed = renewed.map(|(keepalive, _)| (SessionKey::from(&keepalive.session), arrived));
        match self.node.keepalives.confirm(renewed.collect()).await {
            Ok(confirmed) if confirmed == leadership => {}
            Ok(_) => return refused(ApiError::not_leader()),
            Err(error) => return refused(error.into()),
        }
        if let Err(error) = self.readmit(rpcs::KEEP_ALIVE, AccessTarget::Nothing) {
            return refused(error);
        }
        let state = self.node.state.read();
        let mut queues = self.node.queues();
        let replies = keepalives
            .into_iter()
            .zip(results)
            .map(|(keepalive, result)| {
                let id = keepalive.session;
                check_session_owner(&state, principal.as_ref(), &id)?;
                let session = state.session(&id).ok_or(CommandError::SessionExpired)?;
                // `result` is `None` if the session appeared in the state only after the leases
                // were renewed. The client must retry.
                result.ok_or_else(ApiError::not_leader)??;
                let grants_differ = keepalive
                    .grants
                    .map(|grants| grants != session.owned.digest);
                if grants_differ == Some(false) {
                    queues.claim_all(SessionKey::from(&id), state.index());
                }
                Ok(v1::KeepAliveResponse {
                    session_id: keepalive.request.session_id,
                    ttl: Some(duration::from_ms(session.ttl.ms())),
                    grants_differ: grants_differ.unwrap_or(false),
                    ..v1::KeepAliveResponse::default()
                })
            });
        replies.collect()
    }
}

/// Groups the items that are ready into batches. `ready_chunks` does the same, but allocates a full
/// batch even for a single item.
fn in_batches<T>(items: impl Stream<Item = T> + Unpin) -> impl Stream<Item = Vec<T>> {
    let mut items = items.fuse();
    stream::poll_fn(move |context| {
        let mut batch: Vec<_> = std::task::ready!(items.poll_next_unpin(context))
            .into_iter()
            .collect();
        while batch.len() < BATCH_MAX
            && let Poll::Ready(Some(item)) = items.poll_next_unpin(context)
        {
            batch.push(item);
        }
        Poll::Ready((!batch.is_empty()).then_some(batch))
    })
}

/// If all results are the same refusal, and it is not about the sessions themselves, returns that
/// refusal. The whole call then fails with it, so that clients and load balancers try another node or
/// credential, as they do when a single keepalive fails.
fn refusal_of_call(results: &[Result<v1::KeepAliveResponse>]) -> Option<&ApiError> {
    let first = results.first()?.as_ref().err()?;
    let is_same = |result: &Result<_>| matches!(result, Err(error) if error.reason == first.reason);
    let is_about_session = matches!(
        first.reason,
        Reason::SessionExpired | Reason::SessionStalled
    );
    (!is_about_session && results.iter().all(is_same)).then_some(first)
}

/// Returns the error for a keepalive that has no result. That can happen only through a bug.
fn missing_reply() -> Result<v1::KeepAliveResponse> {
    Err(ApiError::new(Reason::Internal, "a keepalive got no reply"))
}

/// Returns the error that ends a stream whose subscription to notices has ended.
pub(crate) fn missed_notice() -> ApiError {
    let why = "this node may have missed a loss; begin another stream";
    ApiError::new(Reason::NoLeader, why)
}

/// Encodes a refusal as a reply, so that the stream can continue.
pub(crate) fn refusal_reply(session: Option<SessionId>, error: ApiError) -> v1::KeepAliveResponse {
    v1::KeepAliveResponse {
        session_id: session.map_or_else(String::new, |id| id.to_string()),
        reason: Some(error.reason.to_string()),
        message: Some(error.message),
        ..v1::KeepAliveResponse::default()
    }
}

/// Builds an unsolicited reply that reports a loss.
pub(crate) fn notice_reply(notice: Notice) -> v1::KeepAliveResponse {
    match notice {
        Notice::Session(id) => refusal_reply(Some(id), CommandError::SessionExpired.into()),
        Notice::Grant(id, scope, epoch, kind) => v1::KeepAliveResponse {
            session_id: id.to_string(),
            lost: vec![v1::LostGrant {
                scope: scope.to_string(),
                epoch: epoch.get(),
                kind: kind.as_str().to_owned(),
            }],
            ..v1::KeepAliveResponse::default()
        },
    }
}

/// A parsed keepalive. A malformed keepalive is never forwarded: refusing it needs no leader, and
/// it may be long.
#[derive(Debug)]
struct Keepalive {
    session: SessionId,
    grants: Option<GrantsDigest>,
    /// Whether the stream wants notices of this session's losses.
    notify: bool,
    /// The request to forward. `notify` is cleared in it: each node notifies its own clients.
    request: v1::KeepAliveRequest,
}

impl TryFrom<v1::KeepAliveRequest> for Keepalive {
    type Error = ApiError;
    fn try_from(mut request: v1::KeepAliveRequest) -> Result<Self> {
        Ok(Self {
            notify: std::mem::take(&mut request.notify),
            session: parse::session_id(&request.session_id)?,
            grants: parse::optional("grants", request.grants.as_deref())?,
            request,
        })
    }
}

/// Renews a session's lease. Returns `None` if the session does not exist.
pub(crate) fn renew(
    state: &State,
    leases: &mut Leases,
    leadership: Leadership,
    id: &SessionId,
    progress: Option<u64>,
    arrived: Duration,
) -> Option<std::result::Result<(), RenewError>> {
    let session = state.session(id)?;
    let renewal = Renewal {
        ttl: session.ttl,
        stall_limit: session.stall_limit,
        progress,
        arrived,
    };
    Some(leases.renew(leadership, SessionKey::from(id), renewal))
}
