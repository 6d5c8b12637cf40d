//! The stream of batched calls. Each call runs through its usual handler. Calls that begin together
//! share a task and a timer (`batches/unit.rs`).
//!
//! No call on a stream waits in a scope's queue: the client is told to send such a call unbatched.
//! A stream therefore needs no way to cancel a call, and a client can replace the stream at any
//! time.

mod unit;

use std::collections::VecDeque;
use std::sync::Arc;

use epoch_core::Reason;
use epoch_proto::batch::UNANSWERED_MAX;
use epoch_proto::v1::batch_service_server::BatchService;
use epoch_proto::v1::{AnswerBatch, BatchedAnswer, BatchedCall, CallBatch};
use epochd_machine::Wanted;
use epochd_net::quotas::QuotaPermit;
use epochd_node::calls_worth_running;
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tonic::{Request, Response, Status, Streaming};

use crate::context::Api;
use crate::error::ApiError;
use crate::fields::reply::ReplyStream;
use crate::rpcs;

/// The node stops reading a stream while the stream's waiting calls use this much memory or more.
const WAITING_BYTES_MAX: usize = 512 << 10;
/// No more answers are added to a reply message once it has this many bytes.
const ANSWER_BYTES: usize = 64 << 10;

#[tonic::async_trait]
impl BatchService for Api {
    type CallStream = ReplyStream<AnswerBatch>;

    async fn call(
        &self,
        request: Request<Streaming<CallBatch>>,
    ) -> tonic::Result<Response<Self::CallStream>> {
        // A caller without a permission gets no stream. Its unbatched calls are denied and audited
        // as usual.
        let caller = self.known_caller();
        let caller = caller.ok_or_else(|| send_alone("this credential has no permission"))?;
        let permit = self.node.quotas.batch_streams.try_acquire(caller.as_ref());
        let permit = permit.ok_or_else(|| send_alone("this node has too many streams of calls"))?;
        let (answer_sender, answer_receiver) = mpsc::unbounded_channel();
        let stream = CallStream {
            api: Arc::new(Self {
                is_batched: true,
                ..self.clone()
            }),
            requests: request.into_inner(),
            end: None,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            running: 0,
            units: JoinSet::new(),
            answer_sender,
            answer_receiver,
            unsent: VecDeque::new(),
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
    /// Whether an acquire that is willing to wait may run in a batch. It may if it is likely to be
    /// granted at once.
    pub(crate) fn may_batch_wait(&self, wanted: &Wanted) -> bool {
        let caller = self.known_caller().flatten();
        // Check the permission first, so that an unauthorised caller learns nothing about the
        // scope's state.
        self.is_permitted(rpcs::ACQUIRE, wanted.into()) && {
            let state = self.node.state.read();
            // Exclude rate-limited callers: an acquire that loses a race is sent again unbatched,
            // and would count twice.
            let rate = caller.and_then(|who| state.limits(&who).requests_per_second);
            rate.is_none() && !state.is_taken(wanted)
        }
    }
}

/// One client's stream of batched calls. Dropping it cancels its calls, just as a disconnect
/// cancels a single call.
struct CallStream {
    api: Arc<Api>,
    requests: Streaming<CallBatch>,
    /// The result that ends the stream after its last answer. It is set once the node stops reading
    /// requests.
    end: Option<tonic::Result<()>>,
    /// Calls that have not begun, each with the time at which it was read.
    waiting: VecDeque<(BatchedCall, Instant)>,
    waiting_bytes: usize,
    /// How many calls have begun and have not been answered in a message yet. This count bounds the
    /// channel of answers.
    running: usize,
    units: JoinSet<()>,
    answer_sender: mpsc::UnboundedSender<Vec<BatchedAnswer>>,
    answer_receiver: mpsc::UnboundedReceiver<Vec<BatchedAnswer>>,
    /// Answers that did not fit into the last message.
    unsent: VecDeque<BatchedAnswer>,
    _permit: QuotaPermit,
}

impl CallStream {
    /// Reads and starts calls until some have answers, and returns those as one message. Returns
    /// `None` at the end of the stream.
    async fn next_answers(&mut self) -> tonic::Result<Option<AnswerBatch>> {
        self.begin_calls();
        while self.unsent.is_empty() {
            if let Some(end) = self.end.take_if(|_| self.running == 0) {
                return end.map(|()| None);
            }
            let has_room = self.waiting.len() + self.running < UNANSWERED_MAX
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
                Some(answers) = self.answer_receiver.recv() => self.unsent.extend(answers),
                Some(ended) = self.units.join_next() => {
                    ended.map_err(|error| Status::unavailable(error.to_string()))?;
                }
            }
            self.begin_calls();
        }
        while let Ok(answers) = self.answer_receiver.try_recv() {
            self.unsent.extend(answers);
        }
        // Reap finished tasks here too, because the biased `select!` may never reach its
        // `join_next` branch.
        while let Some(ended) = self.units.try_join_next() {
            ended.map_err(|error| Status::unavailable(error.to_string()))?;
        }
        let mut answers = Vec::new();
        let mut bytes = 0;
        while bytes < ANSWER_BYTES
            && let Some(answer) = self.unsent.pop_front()
        {
            bytes += answer.encoded_len();
            answers.push(answer);
        }
        self.running -= answers.len();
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

    /// Starts the waiting calls, in groups called units. How many calls may run at once depends on how
    /// long a commit currently takes.
    fn begin_calls(&mut self) {
        if self.waiting.is_empty() {
            return;
        }
        let running_max = calls_worth_running(self.api.node.consensus.least_commit_time());
        loop {
            let room = running_max.saturating_sub(self.running);
            let count = room.min(self.waiting.len()).min(unit::CALLS_MAX);
            if count == 0 {
                return;
            }
            let calls: Vec<_> = self.waiting.drain(..count).collect();
            let bytes = calls.iter().map(|(call, _)| call.encoded_len());
            self.waiting_bytes -= bytes.sum::<usize>();
            self.running += count;
            let answers = self.answer_sender.clone();
            self.units
                .spawn(unit::run(Arc::clone(&self.api), calls, answers));
        }
    }
}
