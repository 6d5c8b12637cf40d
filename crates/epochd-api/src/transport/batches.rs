//! The stream of batched calls. Each call runs through its usual handler, in a task of its own.
//!
//! No call on a stream waits in a scope's queue: its caller is told to send it alone. So a stream
//! needs no way to cancel a call, and a client can replace it at any time.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use epoch_core::{Reason, Scope};
use epoch_proto::batch::UNANSWERED_MAX;
use epoch_proto::v1::batch_service_server::BatchService;
use epoch_proto::v1::{self, AnswerBatch, BatchedAnswer, BatchedCall, CallBatch};
use epochd_net::connections::Participant;
use epochd_net::quotas::QuotaPermit;
use epochd_node::monitoring::traces;
use futures::future::BoxFuture;
use prost::Message;
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, timeout_at};
use tonic::{Request, Response, Status, Streaming};

use super::call::Unary;
use super::deadline;
use crate::auth::access::AccessTarget;
use crate::context::Api;
use crate::error::ApiError;
use crate::fields::reply::ReplyStream;
use crate::rpcs;

/// A stream is not read while its calls that have not begun take this much memory.
const WAITING_BYTES_MAX: usize = 512 << 10;
/// A message gets no more answers once it is this large.
const ANSWER_BYTES: usize = 64 << 10;

#[tonic::async_trait]
impl BatchService for Api {
    type CallStream = ReplyStream<AnswerBatch>;

    async fn call(
        &self,
        request: Request<Streaming<CallBatch>>,
    ) -> tonic::Result<Response<Self::CallStream>> {
        // A stranger gets no queue. Its single calls are denied and audited as usual.
        let caller = self.known_caller();
        let caller = caller.ok_or_else(|| send_alone("this credential has no permission"))?;
        let permit = self.node.quotas.batch_streams.try_acquire(caller.as_ref());
        let permit = permit.ok_or_else(|| send_alone("this node has too many streams of calls"))?;
        let share = self
            .connection
            .as_ref()
            .map(|connection| Arc::clone(&connection.share));
        let stream = CallStream {
            api: Arc::new(Self {
                is_batched: true,
                ..self.clone()
            }),
            requests: request.into_inner(),
            end: None,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            running: JoinSet::new(),
            share: Participant::new(share.unwrap_or_default()),
            _permit: permit,
        };
        let answers = futures::stream::try_unfold(Box::new(stream), |mut stream| async {
            Ok(stream.next_answers().await?.map(|batch| (batch, stream)))
        });
        Ok(Response::new(Box::pin(answers)))
    }
}

/// Tells the client to repeat a batched call as a call of its own.
pub(crate) fn send_alone(why: &str) -> ApiError {
    ApiError::verbatim(Reason::Unimplemented, format!("{why}; make a single call"))
}

impl Api {
    /// Whether to try an acquire with a wait: it is likely to be granted at once.
    pub(crate) fn may_batch_wait(&self, scope: &Scope) -> bool {
        let caller = self.known_caller().flatten();
        // Without the permission, the answer must not depend on the scope's state.
        self.is_permitted(rpcs::ACQUIRE, AccessTarget::Scope(scope)) && {
            let state = self.node.state.read();
            // If it loses a race, it comes again alone, and would count twice against a rate limit.
            let rate = caller.and_then(|who| state.limits(&who).requests_per_second);
            rate.is_none() && state.held(scope).is_none()
        }
    }
}

/// Dropping it cancels its calls, as a disconnect cancels a single call.
struct CallStream {
    api: Arc<Api>,
    requests: Streaming<CallBatch>,
    /// Once no more is read: how the stream ends after its last answer.
    end: Option<tonic::Result<()>>,
    /// Calls beyond the connection's share, with when they were read.
    waiting: VecDeque<(BatchedCall, Instant)>,
    waiting_bytes: usize,
    running: JoinSet<BatchedAnswer>,
    share: Participant,
    _permit: QuotaPermit,
}

impl CallStream {
    async fn next_answers(&mut self) -> tonic::Result<Option<AnswerBatch>> {
        let first = loop {
            self.begin_calls();
            if let Some(end) = self.end.take_if(|_| self.running.is_empty()) {
                return end.map(|()| None);
            }
            let has_room = self.waiting.len() + self.running.len() < UNANSWERED_MAX
                && self.waiting_bytes < WAITING_BYTES_MAX;
            tokio::select! {
                biased;
                () = self.api.node.stopping.cancelled(), if self.end.is_none() => {
                    self.waiting.clear();
                    self.end = Some(Err(ApiError::stopping().into()));
                }
                read = self.requests.message(), if self.end.is_none() && has_room => match read {
                    Ok(Some(batch)) if batch.calls.len() > UNANSWERED_MAX => {
                        let why = format!("a message may have at most {UNANSWERED_MAX} calls");
                        self.end = Some(Err(ApiError::new(Reason::TooLarge, why).into()));
                    }
                    Ok(Some(batch)) => self.enqueue(batch),
                    ended => self.end = Some(ended.map(drop)),
                },
                Some(answer) = self.running.join_next() => break answer,
            }
        };
        let mut answers = Vec::new();
        let mut bytes = 0;
        let mut next = Some(first);
        while let Some(answer) = next.take() {
            let answer = answer.map_err(|error| Status::unavailable(error.to_string()))?;
            bytes += answer.encoded_len();
            answers.push(answer);
            if bytes >= ANSWER_BYTES || self.running.is_empty() {
                break;
            }
            next = self.running.try_join_next();
            if next.is_none() {
                // The calls of one log entry are ready to run now.
                yield_now().await;
                next = self.running.try_join_next();
            }
        }
        let leader = self.api.node.consensus.leader();
        let leader = leader.map_or_else(String::new, |(_, addresses)| addresses.client);
        Ok(Some(AnswerBatch { answers, leader }))
    }

    fn enqueue(&mut self, batch: CallBatch) {
        let now = Instant::now();
        self.api
            .node
            .metrics
            .batched_calls
            .increment(batch.calls.len() as u64);
        for call in batch.calls {
            self.waiting_bytes += call.encoded_len();
            self.waiting.push_back((call, now));
        }
    }

    fn begin_calls(&mut self) {
        let unanswered = self.waiting.len() + self.running.len();
        let running_max = self
            .share
            .calls_max(unanswered, || self.api.node.write_load());
        while self.running.len() < running_max
            && let Some((call, read)) = self.waiting.pop_front()
        {
            self.waiting_bytes -= call.encoded_len();
            self.running
                .spawn(answer(Arc::clone(&self.api), call, read));
        }
    }
}

async fn answer(api: Arc<Api>, call: BatchedCall, read: Instant) -> BatchedAnswer {
    let parent = api.node.traces.parent_named(&call.traceparent);
    let running = traces::within(parent, route(&api, &call));
    let ends = read + Duration::from_millis(call.timeout_ms.into());
    let result = match call.timeout_ms {
        0 => Some(running.await),
        _ if ends <= Instant::now() => None,
        _ => timeout_at(ends, running).await.ok(),
    };
    BatchedAnswer::new(call.id, result.unwrap_or_else(|| Err(deadline::exceeded())))
}

fn route<'a>(api: &'a Api, call: &'a BatchedCall) -> BoxFuture<'a, tonic::Result<Vec<u8>>> {
    macro_rules! by_method {
        ($($request:ident $method:literal)*) => {
            match call.method.as_str() {
                $($method => Box::pin(run::<v1::$request>(api, &call.request)),)*
                _ => Box::pin(async { Err(send_alone("this method is not batched").into()) }),
            }
        };
    }
    epoch_proto::with_batchable!(by_method)
}

async fn run<R>(api: &Api, request: &[u8]) -> tonic::Result<Vec<u8>>
where
    R: Unary<Reply: Message> + Message + Default,
{
    let reply = match R::decode(request) {
        Ok(request) => request.handle(api).await,
        Err(error) => Err(ApiError::field("request", error)),
    };
    match reply {
        Err(error) if error.reason == Reason::Unimplemented => Err(error.into()),
        reply => Ok(api.count_refusal(reply)?.encode_to_vec()),
    }
}
