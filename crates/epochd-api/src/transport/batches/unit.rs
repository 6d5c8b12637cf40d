//! A unit: a group of batched calls that run in one task, under one timer.
//!
//! Invariant: a unit runs whether or not its client reads answers. Otherwise a call that is no longer
//! polled could hold the access gate open, and so block the removal of a credential.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use epoch_core::Reason;
use epoch_proto::v1::{self, BatchedAnswer, BatchedCall};
use epochd_node::monitoring::traces;
use futures::future::BoxFuture;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::send_alone;
use crate::context::Api;
use crate::error::ApiError;
use crate::transport::deadline;
use crate::transport::unary::{FromProtobuf, from_protobuf};

/// The most calls in one unit. Each wake-up polls all of them, and one thread signs all their
/// certificates.
pub(super) const CALLS_MAX: usize = 32;

struct RunningCall<'a> {
    id: u64,
    ends: Option<Instant>,
    reply: BoxFuture<'a, tonic::Result<Vec<u8>>>,
}

/// Runs `calls`, each with the time when it was read. Answers that are ready together are sent together.
pub(super) async fn run(
    api: Arc<Api>,
    calls: Vec<(BatchedCall, Instant)>,
    answers: mpsc::UnboundedSender<Vec<BatchedAnswer>>,
) {
    let mut running: Vec<_> = calls
        .iter()
        .map(|(call, read)| {
            let timeout = Duration::from_millis(call.timeout_ms.into());
            RunningCall {
                id: call.id,
                ends: (!timeout.is_zero()).then(|| *read + timeout),
                reply: route(&api, call),
            }
        })
        .collect();
    let mut timer = pin!(sleep_until(Instant::now()));
    poll_fn(|cx| {
        let ready = take_ready(&mut running, cx);
        if !ready.is_empty() {
            // Sending fails only if the stream is gone, and then this task is being cancelled
            // anyway.
            drop(answers.send(ready));
        }
        if let Some(first_end) = running.iter().filter_map(|call| call.ends).min() {
            if timer.deadline() != first_end {
                timer.as_mut().reset(first_end);
            }
            if timer.as_mut().poll(cx).is_ready() {
                cx.waker().wake_by_ref();
            }
        }
        match running.is_empty() {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    })
    .await;
}

/// Removes and answers the calls that have a reply or have passed their deadline. A call may pass
/// its deadline before it is first polled.
fn take_ready(running: &mut Vec<RunningCall<'_>>, cx: &mut Context<'_>) -> Vec<BatchedAnswer> {
    let now = Instant::now();
    let mut ready = Vec::new();
    running.retain_mut(|call| {
        let polled = match call.ends.is_some_and(|ends| ends <= now) {
            true => Poll::Ready(Err(deadline::exceeded())),
            false => call.reply.as_mut().poll(cx),
        };
        let Poll::Ready(reply) = polled else {
            return true;
        };
        ready.push(BatchedAnswer::new(call.id, reply));
        false
    });
    ready
}

/// Returns the future of the handler that the call's method names.
fn route<'a>(api: &'a Api, call: &'a BatchedCall) -> BoxFuture<'a, tonic::Result<Vec<u8>>> {
    let parent = api.node.traces.parent_named(&call.traceparent);
    Box::pin(traces::within(parent, handle(api, call)))
}

async fn handle(api: &Api, call: &BatchedCall) -> tonic::Result<Vec<u8>> {
    macro_rules! by_method {
        ($($request:ident $method:literal)*) => {
            match call.method.as_str() {
                $($method => from_protobuf::<v1::$request>,)*
                _ => return Err(send_alone("this method is not batched").into()),
            }
        };
    }
    let prepare: FromProtobuf = epoch_proto::with_batchable!(by_method);
    let reply = match prepare(api, &call.request) {
        Ok(prepared) => api.run(prepared).await,
        Err(undecodable) => Err(ApiError::field("request", undecodable.message())),
    };
    match reply {
        Err(error) if error.reason == Reason::Unimplemented => Err(error.into()),
        reply => Ok(api.count_refusal(reply)?),
    }
}
