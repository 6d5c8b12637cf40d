//! The keepalive streams: one in use, and a few earlier ones that may still deliver answers.
//!
//! Invariant: each stream remembers when its unanswered keepalives were sent, and is still read
//! after it was replaced. So a late answer renews the lease from the right time. Without that, a
//! cluster that is slower than the time-out of one try would renew no lease here.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use epoch_core::SessionId;
use epoch_proto::v1::session_service_client::SessionServiceClient;
use epoch_proto::v1::{KeepAliveRequest, KeepAliveResponse};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;

use super::schedule::SentKeepalive;
use crate::client::keepalive_stream_ended;
use crate::session_state::lease::LeaseKey;
use crate::transport::pool::{NodePool, RemoteNode};

/// How long a stream is used before it is replaced. A stream names the leader only at its start, so
/// this limits how long keepalives keep going through a former leader. It also limits how long a
/// stream is silent if the TTL is long: HAProxy ends a stream after 50 s without a message, and
/// nginx after 60 s.
const AGE_MS_MAX: u64 = 30_000;
/// The most requests that are sent on one stream through a proxy. nginx ends a stream after 1 MiB
/// of requests, and each request is smaller than 128 bytes.
pub(super) const PROXIED_REQUESTS_MAX: usize = 8_192;
/// The most answers that are queued for the task. Further answers wait in the connection.
const ANSWERS_MAX: usize = 1_024;
/// How many replaced streams are still read. Each retry uses a new stream, and this number is
/// enough for all retries within three quarters of a TTL. So any answer that arrives before the
/// lease ends still counts.
const DRAINING_MAX: usize = 12;

#[derive(Debug)]
pub(super) enum StreamEvent {
    Answer(KeepAliveResponse),
    Ended(Status),
}

pub(super) struct KeepaliveStreams {
    pool: Arc<NodePool>,
    /// Whether the latest stream to answer went through a proxy that names itself, as nginx does.
    is_proxied: Arc<AtomicBool>,
    next_number: u64,
    current: Option<KeepaliveStream>,
    /// The replaced streams that are still read, oldest first.
    draining: VecDeque<KeepaliveStream>,
    sender: mpsc::Sender<(u64, StreamEvent)>,
    /// The events of all streams, each with the number of its stream.
    pub(super) events: mpsc::Receiver<(u64, StreamEvent)>,
}

struct KeepaliveStream {
    number: u64,
    node: Arc<RemoteNode>,
    opened_ms: u64,
    sent: usize,
    /// The sender of the stream's requests, or `None` once the stream is draining. The queue is
    /// bounded by the number of sessions, since each has one request in flight.
    requests: Option<mpsc::UnboundedSender<KeepAliveRequest>>,
    /// Each lease's unanswered request. A lease has at most one on a stream, because after a
    /// time-out it uses another stream.
    in_flight: BTreeMap<LeaseKey, SentKeepalive>,
    /// For each session, the leases whose requests are unanswered, oldest first. The node answers in
    /// that order. A forgotten lease keeps its place, so that its answer renews no other lease.
    answer_order: BTreeMap<SessionId, VecDeque<LeaseKey>>,
    served_ms: Option<u64>,
    reader: AbortHandle,
}

impl Drop for KeepaliveStream {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

impl KeepaliveStreams {
    pub(super) fn new(pool: Arc<NodePool>) -> Self {
        let (sender, events) = mpsc::channel(ANSWERS_MAX);
        Self {
            pool,
            is_proxied: Arc::default(),
            next_number: 0,
            current: None,
            draining: VecDeque::new(),
            sender,
            events,
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.current.is_some()
    }

    /// Returns the number of the stream in use. If no stream is in use, this opens one to the
    /// pool's next node.
    pub(super) fn current(&mut self, now_ms: u64) -> u64 {
        if let Some(current) = &self.current {
            return current.number;
        }
        self.next_number += 1;
        let number = self.next_number;
        let node = self.pool.pick();
        let (requests, receiver) = mpsc::unbounded_channel();
        let pool = Arc::clone(&self.pool);
        let reader_node = Arc::clone(&node);
        let events = self.sender.clone();
        let is_proxied = Arc::clone(&self.is_proxied);
        let reader = tokio::spawn(async move {
            let read =
                read_answers(number, &pool, &reader_node, receiver, &events, &is_proxied).await;
            let status = read.err().unwrap_or_else(keepalive_stream_ended);
            // This fails only if the keepalive task has ended.
            drop(events.send((number, StreamEvent::Ended(status))).await);
        });
        self.current = Some(KeepaliveStream {
            number,
            node,
            opened_ms: now_ms,
            sent: 0,
            requests: Some(requests),
            in_flight: BTreeMap::new(),
            answer_order: BTreeMap::new(),
            served_ms: None,
            reader: reader.abort_handle(),
        });
        number
    }

    /// How many keepalives may be sent now. Until the stream's node has served one, at most
    /// `probes` may be in flight.
    pub(super) fn room(&self, probes: usize) -> usize {
        match &self.current {
            Some(current) if current.served_ms.is_some() => usize::MAX,
            Some(current) => probes.saturating_sub(current.in_flight.len()),
            None => probes,
        }
    }

    /// Returns how many more requests a proxy will accept on the stream in use, or on the stream
    /// that replaces it.
    pub(super) fn proxy_room(&self) -> usize {
        match &self.current {
            _ if !self.is_proxied.load(Ordering::Relaxed) => usize::MAX,
            Some(current) if !self.is_used_up() => {
                PROXIED_REQUESTS_MAX.saturating_sub(current.sent)
            }
            Some(_) | None => PROXIED_REQUESTS_MAX,
        }
    }

    /// Whether the stream in use has reached a proxy's request limit, and can be replaced now. If
    /// the list of draining streams is full, replacing this stream would drop the oldest of them.
    /// In that case it is replaced only after all its requests are answered.
    pub(super) fn is_used_up(&self) -> bool {
        let can_drain = self.draining.len() < DRAINING_MAX;
        self.is_proxied.load(Ordering::Relaxed)
            && self.current.as_ref().is_some_and(|current| {
                current.sent >= PROXIED_REQUESTS_MAX && (can_drain || current.in_flight.is_empty())
            })
    }

    /// Returns the number of the stream in use, and the time at which it becomes too old.
    pub(super) fn expiry(&self) -> Option<(u64, u64)> {
        let current = self.current.as_ref()?;
        Some((current.number, current.opened_ms.saturating_add(AGE_MS_MAX)))
    }

    /// Sends on the stream in use.
    pub(super) fn send(&mut self, key: LeaseKey, sent: SentKeepalive, request: KeepAliveRequest) {
        if let Some(current) = &mut self.current {
            current.in_flight.insert(key, sent);
            let order = current.answer_order.entry(key.session).or_default();
            order.push_back(key);
            current.sent += 1;
            if let Some(requests) = &current.requests {
                // Ignore errors: a closed stream is reported by its `Ended` event.
                drop(requests.send(request));
            }
        }
    }

    /// Removes and returns the session's oldest unanswered request on stream `number`, now that its
    /// answer has arrived. A request that has timed out is returned too, but not that of a forgotten
    /// lease.
    pub(super) fn answered(
        &mut self,
        number: u64,
        session: SessionId,
    ) -> Option<(LeaseKey, SentKeepalive)> {
        let stream = self.stream(number)?;
        let order = stream.answer_order.get_mut(&session)?;
        let key = order.pop_front()?;
        if order.is_empty() {
            stream.answer_order.remove(&session);
        }
        stream.in_flight.remove_entry(&key)
    }

    /// Ignores all further answers for that lease.
    pub(super) fn forget(&mut self, key: LeaseKey) {
        for stream in self.current.iter_mut().chain(&mut self.draining) {
            stream.in_flight.remove(&key);
        }
    }

    /// Records that the stream's node has served a request.
    pub(super) fn served(&mut self, number: u64, now_ms: u64) {
        if let Some(stream) = self.stream(number) {
            stream.served_ms = Some(now_ms);
        }
    }

    /// Whether the node of that stream has served a request since `sent_ms`.
    pub(super) fn served_since(&mut self, number: u64, sent_ms: u64) -> bool {
        let served_ms = self.stream(number).and_then(|stream| stream.served_ms);
        served_ms.is_some_and(|served_ms| served_ms > sent_ms)
    }

    /// Returns the number of the stream in use if that stream should be replaced, because it has
    /// reached a proxy's request limit or does not lead to the leader.
    pub(super) fn outdated(&self) -> Option<u64> {
        let current = self.current.as_ref()?;
        // Prefer the leader, because a forwarded keepalive costs one more hop.
        let elsewhere = || self.pool.pick().endpoint != current.node.endpoint;
        (self.is_used_up() || elsewhere()).then_some(current.number)
    }

    /// Stops sending on that stream, but keeps reading it. Returns the oldest draining stream if
    /// that is dropped to make room.
    pub(super) fn drain(&mut self, number: u64) -> Option<u64> {
        let mut stream = self.current.take_if(|stream| stream.number == number)?;
        // Close the request side. The node then answers the requests that it has, and ends the
        // stream.
        stream.requests = None;
        self.draining.push_back(stream);
        if self.draining.len() <= DRAINING_MAX {
            return None;
        }
        self.draining.pop_front().map(|stream| stream.number)
    }

    /// Drops a stream that has ended, or whose node is not serving keepalives. Returns whether it
    /// was the stream in use.
    pub(super) fn failed(&mut self, number: u64, status: &Status) -> bool {
        self.draining.retain(|stream| stream.number != number);
        let failed = self.current.take_if(|stream| stream.number == number);
        if let Some(stream) = &failed {
            self.pool.failed(&stream.node, status);
        }
        failed.is_some()
    }

    /// If stream `number` is the one in use, reports a time-out to the pool and returns true.
    pub(super) fn unanswered(&self, number: u64) -> bool {
        let current = self.current.as_ref();
        let current = current.filter(|stream| stream.number == number);
        if let Some(stream) = current {
            self.pool.unanswered(&stream.node);
        }
        current.is_some()
    }

    pub(super) fn close(&mut self) {
        self.current = None;
        self.draining.clear();
    }

    fn stream(&mut self, number: u64) -> Option<&mut KeepaliveStream> {
        let mut streams = self.current.iter_mut().chain(&mut self.draining);
        streams.find(|stream| stream.number == number)
    }
}

async fn read_answers(
    number: u64,
    pool: &NodePool,
    node: &RemoteNode,
    requests: mpsc::UnboundedReceiver<KeepAliveRequest>,
    events: &mpsc::Sender<(u64, StreamEvent)>,
    is_proxied: &AtomicBool,
) -> Result<(), Status> {
    let requests = UnboundedReceiverStream::new(requests);
    let mut service = SessionServiceClient::new(node.channel.clone());
    let response = service.keep_alive(requests).await?;
    pool.answered(node, response.metadata());
    // Only a proxy sends the `server` header.
    is_proxied.store(
        response.metadata().contains_key("server"),
        Ordering::Relaxed,
    );
    let mut answers = response.into_inner();
    while let Some(answer) = answers.message().await? {
        let delivery = events.send((number, StreamEvent::Answer(answer))).await;
        if delivery.is_err() {
            return Ok(());
        }
    }
    Ok(())
}
