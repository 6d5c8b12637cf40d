//! Sending a busy client's calls together, on one stream.
//!
//! Only a call's first attempt is batched. So whatever happens to a stream, at the node or at a
//! proxy, the retries do not depend on it.

mod stream;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use epoch_proto::batch::{Batchable, MESSAGE_BYTES_MAX, UNANSWERED_MAX};
use epoch_proto::v1::BatchedCall;
use prost::Message;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until, timeout};
use tonic::{Code, Request, Response, Status};

use self::stream::{CallStream, Caller};
use super::call::timed_out;
use super::channel::{Channel, SentMark};
use crate::sync::lock;

/// A client is busy once it has made more than this many calls without being idle. A stream would
/// save a short command nothing.
const SINGLE_CALLS: usize = 3;
/// After this time without a call, a client is idle and ends its stream.
const IDLE_AFTER: Duration = Duration::from_millis(250);
/// How long calls are sent alone after a stream has answered none of its calls.
const SINGLY_FOR: Duration = Duration::from_secs(5);
/// A working node answers a full window within this time.
const BACKLOG_WITHIN: Duration = Duration::from_secs(2);
/// A larger request is sent alone, so that its refusal concerns no other call.
const REQUEST_BYTES_MAX: usize = MESSAGE_BYTES_MAX / 4;

type Queued = (BatchedCall, Caller);

/// The batching of calls to one node.
#[derive(Debug)]
pub(super) struct Batcher {
    channel: Channel,
    /// A permit for each unanswered call. Further calls wait here, where they can still be dropped.
    window: Semaphore,
    state: Mutex<BatchState>,
}

#[derive(Debug, Default)]
struct BatchState {
    last_call: Option<Instant>,
    /// Calls since the client was last idle.
    calls: usize,
    singly_until: Option<Instant>,
    /// To the task that sends, while there is one.
    queue: Option<mpsc::UnboundedSender<Queued>>,
    wants_new_stream: bool,
    /// When answers last arrived while the window was full.
    backlog_moved: Option<Instant>,
}

/// An attempt that may be batched.
#[derive(Debug, Clone)]
pub(super) struct BatchedAttempt {
    pub(super) batcher: Arc<Batcher>,
    pub(super) deadline: Instant,
    /// For an attempt whose own time-out includes a wait, because a batched call never waits.
    pub(super) given_up: Option<Instant>,
    pub(super) sent: SentMark,
}

/// Sends one attempt in a batch if it can, and otherwise `alone`.
pub(crate) async fn batched<Req, Res, Fut>(
    channel: Channel,
    request: Request<Req>,
    alone: impl FnOnce(Channel, Request<Req>) -> Fut,
) -> Result<Response<Res>, Status>
where
    Req: Batchable,
    Res: Message + Default,
    Fut: Future<Output = Result<Response<Res>, Status>>,
{
    if let Some(attempt) = channel.batched.as_ref().filter(|it| it.batcher.is_busy())
        && let encoded = request.get_ref().encode_to_vec()
        && encoded.len() <= REQUEST_BYTES_MAX
    {
        match attempt.send(Req::METHOD, encoded).await {
            Err(status) if status.code() == Code::Unimplemented => {}
            answer => {
                let (metadata, bytes, extensions) = answer?.into_parts();
                let message =
                    Res::decode(&*bytes).map_err(|it| Status::internal(it.to_string()))?;
                return Ok(Response::from_parts(metadata, message, extensions));
            }
        }
    }
    // Boxed, so that a batched call's future stays small.
    Box::pin(alone(channel, request)).await
}

impl BatchedAttempt {
    async fn send(&self, method: &str, request: Vec<u8>) -> Result<Response<Vec<u8>>, Status> {
        let _permit = self.batcher.window.acquire().await;
        self.batcher.channel.connected().await?;
        let left = self.deadline.saturating_duration_since(Instant::now());
        let call = BatchedCall {
            method: method.to_owned(),
            request,
            timeout_ms: u32::try_from(left.as_millis() + 1).unwrap_or(0),
            ..BatchedCall::default()
        };
        let (caller, answer) = oneshot::channel();
        self.sent.set();
        self.batcher.enqueue((call, caller));
        let giving_up = async {
            sleep_until(self.given_up?).await;
            self.batcher.backlog_stands_still().await;
            Some(())
        };
        tokio::select! {
            biased;
            answer = answer => answer.unwrap_or_else(|_dropped| Err(stream::ended())),
            Some(()) = giving_up => Err(timed_out()),
        }
    }
}

impl Batcher {
    pub(super) fn new(channel: Channel) -> Arc<Self> {
        Arc::new(Self {
            channel,
            window: Semaphore::new(UNANSWERED_MAX),
            state: Mutex::default(),
        })
    }

    /// Puts further calls on another stream, for which a load balancer may choose another node.
    pub(super) fn leave_stream(&self) {
        lock(&self.state).wants_new_stream = true;
    }

    /// Waits while the node works off this client's backlog, which retries would only enlarge.
    pub(super) async fn backlog_stands_still(&self) {
        let until = || Some(lock(&self.state).backlog_moved? + BACKLOG_WITHIN);
        while let Some(until) = until().filter(|until| *until > Instant::now()) {
            sleep_until(until).await;
        }
    }

    /// Counts a call, and returns whether to batch it.
    fn is_busy(&self) -> bool {
        let (mut state, now) = (lock(&self.state), Instant::now());
        let last = state.last_call.replace(now);
        state.calls = match last.is_some_and(|last| now < last + IDLE_AFTER) {
            true => state.calls.saturating_add(1),
            false => 1,
        };
        state.calls > SINGLE_CALLS && state.singly_until < Some(now)
    }

    fn enqueue(self: &Arc<Self>, call: Queued) {
        let mut state = lock(&self.state);
        let queue = state.queue.get_or_insert_with(|| {
            let (queue, calls) = mpsc::unbounded_channel();
            self.channel
                .runtime()
                .spawn(Arc::clone(self).send_all(calls));
            queue
        });
        // If the runtime has shut down, the caller learns that from its dropped sender.
        drop(queue.send(call));
    }

    /// Sends what is queued, until the client is idle.
    async fn send_all(self: Arc<Self>, mut queue: mpsc::UnboundedReceiver<Queued>) {
        let mut stream: Option<CallStream> = None;
        loop {
            let Ok(Some(first)) = timeout(IDLE_AFTER, queue.recv()).await else {
                if lock(&self.state)
                    .queue
                    .take_if(|_| queue.is_empty())
                    .is_some()
                {
                    return;
                }
                continue;
            };
            let calls = gather(first, &mut queue).await;
            let identity = self.channel.identity();
            let is_left = std::mem::take(&mut lock(&self.state).wants_new_stream);
            stream.take_if(|stream| is_left || !stream.takes_more(&identity));
            let open = || CallStream::open(Arc::clone(&self), identity);
            stream.get_or_insert_with(open).send(calls);
        }
    }

    fn answers_arrived(&self) {
        if self.window.available_permits() == 0 {
            lock(&self.state).backlog_moved = Some(Instant::now());
        }
    }

    fn stream_was_useless(&self) {
        lock(&self.state).singly_until = Some(Instant::now() + SINGLY_FOR);
    }
}

/// The calls for one message. This waits for no timer, only for callers that are ready to run.
async fn gather(first: Queued, queue: &mut mpsc::UnboundedReceiver<Queued>) -> Vec<Queued> {
    let mut bytes = first.0.encoded_len();
    let mut calls = vec![first];
    // The other half is for the last call, and for ids and lengths.
    while bytes < MESSAGE_BYTES_MAX / 2 {
        if queue.is_empty() {
            yield_now().await;
        }
        let Ok(next) = queue.try_recv() else { break };
        bytes += next.0.encoded_len();
        calls.push(next);
    }
    calls
}
