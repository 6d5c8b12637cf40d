//! One call: tries on one node after another, within one deadline.
//!
//! A try that has timed out is not cancelled, and its answer still counts. So a cluster that is
//! slower than the time-out of one try still serves the call.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use epoch_core::Reason;
use tokio::time::{Instant, sleep_until, timeout_at};
use tonic::{Request, Response, Status};

use super::ClientTransport;
use super::batch::{BatchedTry, TryPath};
use super::channel::SentMark;
use super::options::DURATION_MAX;
use super::pool::RemoteNode;
use super::retry::{TryOutcome, call_pauses, classify};
use super::tries::{CallEffect, Tries};
use crate::error::Error;

impl ClientTransport {
    /// Calls `send` for one node after another, until one gives a final answer or the deadline passes.
    ///
    /// A node may hold the request for up to `wait`, so both the deadline and each try's time-out
    /// are extended by that time. `send` gets a `Request` with the try's metadata. Its body is not
    /// a message, but the time that is left of the wait.
    pub(crate) async fn call<Res, Fut>(
        &self,
        effect: CallEffect,
        wait: Duration,
        send: impl Fn(TryPath, Request<Duration>) -> Fut,
    ) -> Result<Res, Error>
    where
        Fut: Future<Output = Result<Response<Res>, Status>>,
    {
        let wait = wait.min(DURATION_MAX);
        let wait_end = Instant::now() + wait;
        let deadline = wait_end + self.options.deadline;
        self.pool().look_up_endpoints().await?;
        let mut pauses = call_pauses();
        let mut tries = Tries::new(effect);
        let mut overdue = Vec::new();
        let mut is_first = true;
        loop {
            let pool = self.pool();
            let node = pool.pick();
            let now = Instant::now();
            let left = wait_end.saturating_duration_since(now);
            let try_end = (now + left + self.options.attempt_timeout).min(deadline);
            let mut this_try = Request::new(left);
            this_try.set_timeout(deadline.saturating_duration_since(now));
            let long = (!wait.is_zero()).then(|| node.long_call_channel());
            let sent = SentMark::default();
            let channel = long.as_deref().unwrap_or(&node.channel).marking(&sent);
            let batched = std::mem::take(&mut is_first).then(|| BatchedTry {
                batcher: Arc::clone(&node.batcher),
                deadline,
                given_up: (!wait.is_zero()).then(|| now + self.options.attempt_timeout),
                sent: sent.clone(),
            });
            let mut running = Box::pin(send(TryPath { channel, batched }, this_try));
            let timed_out = async {
                sleep_until(try_end).await;
                let _deadline = timeout_at(deadline, node.batcher.backlog_stands_still()).await;
                if effect == CallEffect::Once && sent.is_set() {
                    sleep_until(deadline).await;
                }
            };
            let ended = tokio::select! {
                biased;
                answer = &mut running => TryEnd::Answer(Arc::clone(&node), answer),
                (earlier, answer) = final_answer(&mut overdue) => {
                    // An earlier try was refused, but the current try may still succeed. So wait
                    // for the current try's answer, and prefer it.
                    if answer.is_err()
                        && effect != CallEffect::Read
                        && sent.is_set()
                        && let Ok(answer) = timeout_at(deadline, &mut running).await
                        && is_final(&answer)
                    {
                        TryEnd::Answer(Arc::clone(&node), answer)
                    } else {
                        TryEnd::Answer(earlier, answer)
                    }
                }
                () = timed_out => TryEnd::TimedOut,
                // Silence is normal during a wait, so a waiting call does not itself ask the other
                // nodes for the leader.
                () = pool.deposed(&node, wait.is_zero()), if effect != CallEffect::Once => {
                    TryEnd::Deposed
                }
            };
            match ended {
                TryEnd::Answer(node, Ok(response)) => {
                    pool.answered(&node, response.metadata());
                    return Ok(response.into_inner());
                }
                TryEnd::Answer(node, Err(status)) => {
                    let mut outcome = pool.failed(&node, &status);
                    // Retry if the refusal came late: the token may have expired while a frozen
                    // node held the wait.
                    if is_unauthenticated(&status) && now.elapsed() > self.options.attempt_timeout {
                        outcome = TryOutcome::NotDone;
                    }
                    tries.failed(&node.endpoint, outcome, status)?;
                }
                TryEnd::Deposed => {
                    let keeps = sent.is_set() && wait.is_zero();
                    overdue.extend(keeps.then_some((Arc::clone(&node), running)));
                    tries.abandoned(&node.endpoint, &sent, true)?;
                }
                TryEnd::TimedOut => {
                    pool.unanswered(&node);
                    overdue.extend(sent.is_set().then_some((Arc::clone(&node), running)));
                    tries.abandoned(&node.endpoint, &sent, try_end == deadline)?;
                }
            }
            tries.report_if_unreachable(self)?;
            let pause = pauses.next().unwrap_or(Duration::ZERO);
            let next = Instant::now() + pause;
            if next >= deadline {
                return Err(tries.timed_out(self, wait + self.options.deadline));
            }
            tracing::debug!(node = %node.endpoint, ?pause, "retrying");
            sleep_until(next).await;
        }
    }
}

enum TryEnd<T> {
    Answer(Arc<RemoteNode>, Result<T, Status>),
    TimedOut,
    Deposed,
}

/// Waits for the first overdue try whose answer is final, and so ends the call. Overdue tries that
/// fail with a retryable error are dropped.
async fn final_answer<T>(
    overdue: &mut Vec<(
        Arc<RemoteNode>,
        impl Future<Output = Result<T, Status>> + Unpin,
    )>,
) -> (Arc<RemoteNode>, Result<T, Status>) {
    poll_fn(|context| {
        let mut found = Poll::Pending;
        overdue.retain_mut(|(node, this_try)| {
            let Poll::Ready(answer) = Pin::new(this_try).poll(context) else {
                return true;
            };
            if is_final(&answer) {
                found = Poll::Ready((Arc::clone(node), answer));
            }
            false
        });
        found
    })
    .await
}

fn is_final<T>(answer: &Result<T, Status>) -> bool {
    let failure = answer.as_ref().err().map(classify);
    failure.is_none_or(|outcome| outcome == TryOutcome::Refused)
}

fn is_unauthenticated(status: &Status) -> bool {
    epoch_proto::reason_of(status) == Some(Reason::Unauthenticated)
}
