//! Sending a busy client's calls together, on one stream.
//!
//! Only a call's first try is batched. So whatever happens to a stream, at the node or at a proxy,
//! the retries do not depend on it.

mod load;
mod stream;

use std::sync::{Arc, Mutex};

use epoch_proto::batch::MESSAGE_BYTES_MAX;
use epoch_proto::v1::BatchedCall;
use prost::Message as _;
use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until, timeout};
use tonic::{Code, Response, Status};

use self::load::{BatchLoad, IDLE_AFTER};
use self::stream::{CallStream, Queued};
use super::channel::{Channel, SentMark};
use super::status::timed_out;
use crate::sync::lock;

/// The largest request that is batched. A larger one is sent alone, so that no other call fails if
/// the node refuses it.
const REQUEST_BYTES_MAX: usize = MESSAGE_BYTES_MAX / 4;

/// The batching of calls to one node.
#[derive(Debug)]
pub(super) struct Batcher {
    channel: Channel,
    load: Arc<BatchLoad>,
    state: Mutex<BatchState>,
}

#[derive(Debug, Default)]
struct BatchState {
    /// The queue to the sending task, while that task exists.
    queue: Option<mpsc::UnboundedSender<Queued>>,
    wants_new_stream: bool,
}

/// A try that may be batched.
#[derive(Debug)]
pub(super) struct BatchedTry {
    pub(super) batcher: Arc<Batcher>,
    pub(super) deadline: Instant,
    /// When to stop waiting for the batch's answer. This is set only for a call that may wait for a
    /// scope. Such a call's time-out includes the wait, which is too long here, because a node
    /// never makes a batched call wait.
    pub(super) given_up: Option<Instant>,
    pub(super) sent: SentMark,
}

/// The two ways in which a try can reach its node.
#[derive(Debug)]
pub(crate) struct TryPath {
    pub(crate) channel: Channel,
    /// The batched path, or `None` for a retry.
    pub(super) batched: Option<BatchedTry>,
}

impl TryPath {
    /// Sends the try in a batch, if the client is busy. `None` means that it must be sent alone.
    pub(super) async fn send_batched(
        &self,
        method: &str,
        encode: impl FnOnce() -> Vec<u8>,
    ) -> Option<Result<Response<Vec<u8>>, Status>> {
        let batched = self.batched.as_ref()?;
        let request = batched.batcher.load.is_busy().then(encode)?;
        if request.len() > REQUEST_BYTES_MAX {
            return None;
        }
        match batched.send(method, request).await {
            Err(status) if status.code() == Code::Unimplemented => None,
            answer => Some(answer),
        }
    }
}

impl BatchedTry {
    async fn send(&self, method: &str, request: Vec<u8>) -> Result<Response<Vec<u8>>, Status> {
        let _permit = self.batcher.load.window.acquire().await;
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
            load: Arc::new(BatchLoad::new()),
            state: Mutex::default(),
        })
    }

    /// Puts further calls on another stream, for which a load balancer may choose another node.
    pub(super) fn leave_stream(&self) {
        lock(&self.state).wants_new_stream = true;
    }

    /// See [`BatchLoad::backlog_stands_still`].
    pub(super) async fn backlog_stands_still(&self) {
        self.load.backlog_stands_still().await;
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
        // Ignore errors: if the runtime has shut down, the call is dropped, and its caller notices
        // that the reply channel has closed.
        drop(queue.send(call));
    }

    /// Sends what is queued, until the client is idle.
    async fn send_all(self: Arc<Self>, mut queue: mpsc::UnboundedReceiver<Queued>) {
        let mut stream: Option<CallStream> = None;
        loop {
            let Ok(Some(first)) = timeout(IDLE_AFTER, queue.recv()).await else {
                // Check under the lock, so that no call is queued between the check and the task's
                // end.
                let mut state = lock(&self.state);
                if state.queue.take_if(|_| queue.is_empty()).is_some() {
                    return;
                }
                continue;
            };
            let calls = gather(first, &mut queue).await;
            let identity = self.channel.identity();
            let is_left = std::mem::take(&mut lock(&self.state).wants_new_stream);
            stream.take_if(|stream| is_left || !stream.takes_more(&identity));
            let open = || CallStream::open(self.channel.clone(), Arc::clone(&self.load), identity);
            stream.get_or_insert_with(open).send(calls);
        }
    }
}

/// Collects the calls for one message. This never waits for a timer; it only lets callers that are
/// ready to run add their calls.
async fn gather(first: Queued, queue: &mut mpsc::UnboundedReceiver<Queued>) -> Vec<Queued> {
    let mut bytes = first.0.encoded_len();
    let mut calls = vec![first];
    // Fill only half of the message: the other half is room for the last call, and for ids and
    // lengths.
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
