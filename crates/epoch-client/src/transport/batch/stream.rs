//! One stream of batched calls, and the task that hands out its answers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use epoch_proto::v1::batch_service_client::BatchServiceClient;
use epoch_proto::v1::{AnswerBatch, BatchedCall, CallBatch};
use prost::Message as _;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Response, Status};

use super::load::BatchLoad;
use crate::sync::lock;
use crate::transport::channel::{CallIdentity, Channel};
use crate::transport::retry::{TryOutcome, classify};
use crate::transport::status::{LEADER_KEY, describe};

/// The number of bytes after which a stream is replaced. nginx ends a stream after 1 MiB of
/// requests, so this leaves room for one more message.
const BYTES_MAX: usize = 896 << 10;
/// How long a stream is used. A proxy that reloads waits for its streams, and some proxies limit a
/// whole call to 15 s.
const AGE_MAX: Duration = Duration::from_secs(10);
/// How often a replaced stream checks whether any caller still waits for it.
const ABANDONED_POLL: Duration = Duration::from_secs(1);
/// The size of the header that gRPC puts before each message.
const FRAME_BYTES: usize = 5;

pub(super) type Queued = (BatchedCall, Caller);

type Caller = oneshot::Sender<Result<Response<Vec<u8>>, Status>>;

/// Holds the waiting callers by call id. Once the stream has ended, it holds the status to return
/// to callers instead.
type Unanswered = Arc<Mutex<Result<BTreeMap<u64, Caller>, Status>>>;

/// The sending side of a stream of batched calls. The calls that it has sent are still answered
/// after it is dropped.
pub(super) struct CallStream {
    messages: mpsc::UnboundedSender<CallBatch>,
    unanswered: Unanswered,
    identity: CallIdentity,
    opened: Instant,
    bytes: usize,
    last_id: u64,
}

impl CallStream {
    /// Opens a stream. Calls may be sent on it at once, so a new stream costs no round trip.
    pub(super) fn open(channel: Channel, load: Arc<BatchLoad>, identity: CallIdentity) -> Self {
        let (messages, unsent) = mpsc::unbounded_channel();
        let unanswered = Arc::new(Mutex::new(Ok(BTreeMap::new())));
        tokio::spawn(receive(channel, load, unsent, Arc::clone(&unanswered)));
        Self {
            messages,
            unanswered,
            identity,
            opened: Instant::now(),
            bytes: 0,
            last_id: 0,
        }
    }

    pub(super) fn takes_more(&self, identity: &CallIdentity) -> bool {
        self.identity == *identity
            && self.bytes < BYTES_MAX
            && self.opened.elapsed() < AGE_MAX
            && lock(&self.unanswered).is_ok()
    }

    pub(super) fn send(&mut self, queued: Vec<Queued>) {
        let mut calls = Vec::with_capacity(queued.len());
        let mut unanswered = lock(&self.unanswered);
        for (mut call, caller) in queued.into_iter().filter(|(_, caller)| !caller.is_closed()) {
            match &mut *unanswered {
                Ok(callers) => {
                    self.last_id += 1;
                    call.id = self.last_id;
                    callers.insert(call.id, caller);
                    calls.push(call);
                }
                Err(status) => drop(caller.send(Err(status.clone()))),
            }
        }
        drop(unanswered);
        let message = CallBatch { calls };
        self.bytes += FRAME_BYTES + message.encoded_len();
        // Ignore errors: if the stream has just broken, its task fails these calls.
        drop(self.messages.send(message));
    }
}

pub(super) fn ended() -> Status {
    Status::unavailable("the stream of calls has ended")
}

async fn receive(
    channel: Channel,
    load: Arc<BatchLoad>,
    unsent: mpsc::UnboundedReceiver<CallBatch>,
    unanswered: Unanswered,
) {
    let mut has_answered = false;
    let receiving = async {
        let mut service = BatchServiceClient::new(channel.clone());
        let response = service.call(UnboundedReceiverStream::new(unsent)).await?;
        let mut answers = response.into_inner();
        while let Some(batch) = answers.message().await? {
            has_answered = true;
            load.answers_arrived();
            hand_out(batch, &unanswered);
        }
        Ok(())
    };
    let end = tokio::select! {
        biased;
        end = receiving => end,
        () = abandoned(&unanswered) => Err(ended()),
    };
    if end.is_err() && !has_answered {
        load.stream_was_useless();
    }
    let status = end.err().unwrap_or_else(ended);
    let status = match classify(&status) {
        TryOutcome::NotDone | TryOutcome::Unknown => status,
        // The refusal comes from a proxy that does not route this service.
        TryOutcome::Refused if !has_answered => Status::unimplemented(status.message()),
        // The stream's status is not the answer to any call, so make it retryable.
        TryOutcome::Refused | TryOutcome::Failed => Status::unavailable(describe(&status)),
    };
    let left = std::mem::replace(&mut *lock(&unanswered), Err(status.clone()));
    for caller in left.unwrap_or_default().into_values() {
        drop(caller.send(Err(status.clone())));
    }
}

fn hand_out(batch: AnswerBatch, unanswered: &Unanswered) {
    let leader = AsciiMetadataValue::try_from(batch.leader).ok();
    let mut leader = leader.filter(|address| !address.is_empty());
    let Ok(callers) = &mut *lock(unanswered) else {
        return;
    };
    for answer in batch.answers {
        let Some(caller) = callers
            .remove(&answer.id)
            .filter(|caller| !caller.is_closed())
        else {
            continue;
        };
        let mut result = answer.into_result().map(Response::new);
        // Give the leader hint to only one caller. When that caller follows the hint, all later
        // calls go to the leader.
        if let Some(leader) = leader.take() {
            let metadata = result
                .as_mut()
                .map_or_else(Status::metadata_mut, Response::metadata_mut);
            metadata.insert(LEADER_KEY, leader);
        }
        drop(caller.send(result));
    }
}

/// Returns once the stream has been replaced and no caller waits for it any more. The client must
/// then end the stream itself, because a frozen node behind a proxy never would.
async fn abandoned(unanswered: &Unanswered) {
    let have_left = |callers: &BTreeMap<u64, Caller>| callers.values().all(Caller::is_closed);
    while Arc::strong_count(unanswered) > 1 || !lock(unanswered).as_ref().is_ok_and(have_left) {
        sleep(ABANDONED_POLL).await;
    }
}
