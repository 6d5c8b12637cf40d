//! One call: attempts on one node after another, within one deadline.
//!
//! An attempt that has timed out is not cancelled, and its answer still counts. So a cluster that is
//! slower than the attempt time-out still serves the call.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use epoch_core::Reason;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use tonic::{Code, Request, Response, Status};

use super::ClientTransport;
use super::batch::BatchedAttempt;
use super::channel::SentMark;
use super::dialer::Channel;
use super::endpoint::Endpoint;
use super::greeting::is_wrong_cluster;
use super::options::DURATION_MAX;
use super::pool::RemoteNode;
use super::retry::{AttemptOutcome, call_pauses, classify, sources};
use super::tls::{self, Tls};
use crate::error::{Error, ErrorKind};

/// Whether a call is safe to send twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CallEffect {
    /// It changes nothing.
    Read,
    /// It changes something, and the cluster recognises a repeat.
    Repeatable,
    /// It changes something, and a repeat would change more.
    Once,
}

impl ClientTransport {
    /// Sends `request` until a node gives a final answer or the deadline passes.
    pub(crate) async fn call<Req, Res, Fut>(
        &self,
        effect: CallEffect,
        request: Req,
        send: impl Fn(Channel, Request<Req>) -> Fut,
    ) -> Result<Res, Error>
    where
        Req: Clone,
        Fut: Future<Output = Result<Response<Res>, Status>>,
    {
        self.call_waiting(effect, Duration::ZERO, |_left| request.clone(), send)
            .await
    }

    /// Like [`call`](Self::call), for a request that a node may hold for up to `wait`. Each attempt
    /// builds its request from what is left of the wait. The deadline and the attempt time-out
    /// count on top of the wait.
    pub(crate) async fn call_waiting<Req, Res, Fut>(
        &self,
        effect: CallEffect,
        wait: Duration,
        request: impl Fn(Duration) -> Req,
        send: impl Fn(Channel, Request<Req>) -> Fut,
    ) -> Result<Res, Error>
    where
        Fut: Future<Output = Result<Response<Res>, Status>>,
    {
        let wait = wait.min(DURATION_MAX);
        let wait_end = Instant::now() + wait;
        let deadline = wait_end + self.options.deadline;
        let mut pauses = call_pauses();
        let mut attempts = Attempts::new(effect);
        let mut overdue = Vec::new();
        let mut is_first = true;
        loop {
            let pool = self.pool();
            let node = pool.pick();
            let now = Instant::now();
            let left = wait_end.saturating_duration_since(now);
            let attempt_end = (now + left + self.options.attempt_timeout).min(deadline);
            let mut attempt = Request::new(request(left));
            attempt.set_timeout(deadline.saturating_duration_since(now));
            let long = (!wait.is_zero()).then(|| node.long_call_channel());
            let sent = SentMark::default();
            let mut channel = long.as_deref().unwrap_or(&node.channel).marking(&sent);
            channel.batched = std::mem::take(&mut is_first).then(|| BatchedAttempt {
                batcher: Arc::clone(&node.batcher),
                deadline,
                given_up: (!wait.is_zero()).then(|| now + self.options.attempt_timeout),
                sent: sent.clone(),
            });
            let mut running = Box::pin(send(channel, attempt));
            let timed_out = async {
                sleep_until(attempt_end).await;
                let _deadline = timeout_at(deadline, node.batcher.backlog_stands_still()).await;
                if effect == CallEffect::Once && sent.is_set() {
                    sleep_until(deadline).await;
                }
            };
            let ended = tokio::select! {
                biased;
                answer = &mut running => AttemptEnd::Answer(Arc::clone(&node), answer),
                (earlier, answer) = final_answer(&mut overdue) => {
                    // The retry may succeed after this refusal, so its answer goes first.
                    if answer.is_err()
                        && effect != CallEffect::Read
                        && sent.is_set()
                        && let Ok(answer) = timeout_at(deadline, &mut running).await
                        && is_final(&answer)
                    {
                        AttemptEnd::Answer(Arc::clone(&node), answer)
                    } else {
                        AttemptEnd::Answer(earlier, answer)
                    }
                }
                () = timed_out => AttemptEnd::TimedOut,
                // Silence is normal during a wait, so such a call does not ask by itself.
                () = pool.deposed(&node, wait.is_zero()), if effect != CallEffect::Once => {
                    AttemptEnd::Deposed
                }
            };
            match ended {
                AttemptEnd::Answer(node, Ok(response)) => {
                    pool.answered(&node, response.metadata());
                    return Ok(response.into_inner());
                }
                AttemptEnd::Answer(node, Err(status)) => {
                    let mut outcome = pool.failed(&node, &status);
                    // The token may have expired while a frozen node held the wait.
                    if is_unauthenticated(&status) && now.elapsed() > self.options.attempt_timeout {
                        outcome = AttemptOutcome::NotDone;
                    }
                    attempts.failed(&node.endpoint, outcome, status)?;
                }
                AttemptEnd::Deposed => {
                    let keeps = sent.is_set() && wait.is_zero();
                    overdue.extend(keeps.then_some((Arc::clone(&node), running)));
                    attempts.abandoned(&node.endpoint, &sent, true)?;
                }
                AttemptEnd::TimedOut => {
                    pool.unanswered(&node);
                    overdue.extend(sent.is_set().then_some((Arc::clone(&node), running)));
                    attempts.abandoned(&node.endpoint, &sent, attempt_end == deadline)?;
                }
            }
            attempts.report_if_unreachable(self)?;
            let pause = pauses.next().unwrap_or(Duration::ZERO);
            let next = Instant::now() + pause;
            if next >= deadline {
                return Err(attempts.timed_out(self, wait + self.options.deadline));
            }
            tracing::debug!(node = %node.endpoint, ?pause, "retrying");
            sleep_until(next).await;
        }
    }
}

enum AttemptEnd<T> {
    Answer(Arc<RemoteNode>, Result<T, Status>),
    TimedOut,
    Deposed,
}

/// The first answer to an overdue attempt that ends the call. Attempts that fail otherwise are dropped.
async fn final_answer<T>(
    overdue: &mut Vec<(
        Arc<RemoteNode>,
        impl Future<Output = Result<T, Status>> + Unpin,
    )>,
) -> (Arc<RemoteNode>, Result<T, Status>) {
    poll_fn(|context| {
        let mut found = Poll::Pending;
        overdue.retain_mut(|(node, attempt)| {
            let Poll::Ready(answer) = Pin::new(attempt).poll(context) else {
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
    failure.is_none_or(|outcome| outcome == AttemptOutcome::Refused)
}

fn is_unauthenticated(status: &Status) -> bool {
    epoch_proto::reason_of(status) == Some(Reason::Unauthenticated)
}

/// Runs a single attempt with a time limit.
pub(crate) async fn within<T>(
    limit: Duration,
    attempt: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let result = timeout(limit, attempt).await;
    result.unwrap_or_else(|_elapsed| Err(timed_out()))
}

pub(super) fn timed_out() -> Status {
    Status::deadline_exceeded("the node did not answer in time")
}

/// The failed attempts of one call.
struct Attempts {
    effect: CallEffect,
    /// Whether one of them may have taken effect.
    unknown: bool,
    /// The last failure at each endpoint where no node of the client's cluster answered.
    failures: BTreeMap<Endpoint, Status>,
    /// The last refusal by a node. It explains more than the failures to reach the others.
    refusal: Option<Status>,
}

impl Attempts {
    fn new(effect: CallEffect) -> Self {
        Self {
            effect,
            unknown: false,
            failures: BTreeMap::new(),
            refusal: None,
        }
    }

    /// Counts a failed attempt; an error ends the call.
    fn failed(
        &mut self,
        at: &Endpoint,
        outcome: AttemptOutcome,
        status: Status,
    ) -> Result<(), Error> {
        let unknown = matches!(outcome, AttemptOutcome::Unknown | AttemptOutcome::Failed);
        self.unknown |= unknown && self.effect != CallEffect::Read;
        let retry = match outcome {
            AttemptOutcome::Refused | AttemptOutcome::Failed => false,
            AttemptOutcome::NotDone => true,
            // The first attempt may have succeeded, and a second one would take effect as well.
            AttemptOutcome::Unknown => self.effect != CallEffect::Once,
        };
        if !retry {
            let error = to_error(&status);
            let error = match error.kind() {
                ErrorKind::Protocol(code) => {
                    Error::protocol(code, format!("{}: {error}", at.authority()))
                }
                _ => error,
            };
            return Err(error.with_outcome_unknown(self.unknown));
        }
        if epoch_proto::is_refusal(&status) && !is_wrong_cluster(&status) {
            self.refusal = Some(status);
        } else {
            self.failures.insert(at.clone(), status);
        }
        Ok(())
    }

    /// Counts an attempt that got no answer. One that was cut short before it was sent says nothing
    /// new about its endpoint.
    fn abandoned(
        &mut self,
        at: &Endpoint,
        sent: &SentMark,
        was_cut_short: bool,
    ) -> Result<(), Error> {
        match sent.is_set() {
            true => self.failed(at, AttemptOutcome::Unknown, timed_out()),
            false if was_cut_short && self.failures.contains_key(at) => Ok(()),
            false => self.failed(at, AttemptOutcome::NotDone, timed_out()),
        }
    }

    /// Whether every endpoint was tried, and no node has answered.
    fn reached_nobody(&self, transport: &ClientTransport) -> bool {
        let tried = |endpoint: &Endpoint| self.failures.contains_key(endpoint);
        self.refusal.is_none() && transport.pool().endpoints().all(tried)
    }

    /// Reports that no node has answered, if so. Ends the call if a retry cannot help.
    fn report_if_unreachable(&self, transport: &ClientTransport) -> Result<(), Error> {
        if self.reached_nobody(transport) {
            let unreachable = self.unreachable(transport);
            let mut failures = self.failures.values();
            if failures.all(|status| tls::is_other_protocol(status) || is_wrong_cluster(status)) {
                return Err(unreachable);
            }
            transport.unreachable.send_replace(Some(unreachable));
        }
        Ok(())
    }

    /// The error that names what happened at each endpoint.
    fn unreachable(&self, transport: &ClientTransport) -> Error {
        let mut by_cause: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (endpoint, status) in &self.failures {
            let endpoints = by_cause.entry(root_cause(status)).or_default();
            endpoints.push(endpoint.authority());
        }
        let causes = by_cause.iter();
        let causes = causes.map(|(cause, at)| format!("{} ({cause})", at.join(", ")));
        let causes = causes.collect::<Vec<_>>().join(", ");
        if self.failures.values().any(is_wrong_cluster) {
            let message = format!(
                "no node of the cluster that this client first reached answers at {causes}"
            );
            // While some endpoints are silent, the cluster may still come back.
            let error = match self.failures.values().all(is_wrong_cluster) {
                true => Error::refused(Reason::WrongCluster, message),
                false => Error::unavailable(Some(Reason::WrongCluster), message),
            };
            return error.with_outcome_unknown(self.unknown);
        }
        let message = format!("no epochd node answers at {causes}");
        // A node that rejects a client certificate may just close the connection.
        let tls = transport.options.tls.as_ref();
        let is_late = |status: &Status| status.code() == Code::DeadlineExceeded;
        let may_be_rejected = tls.is_some_and(Tls::has_client_certificate);
        let general_step = if self.unknown && may_be_rejected {
            "the outcome is unknown: check that the nodes run at these addresses, and in their logs \
             whether they refuse this client's certificate"
        } else if self.unknown && self.failures.values().any(is_late) {
            "the call was sent, so its outcome is unknown: see `epochctl status`"
        } else if self.unknown {
            "the outcome is unknown: check that the nodes run, and that these are their client addresses"
        } else if may_be_rejected {
            "check that the nodes run at these addresses, and in their logs whether they refuse this \
             client's certificate"
        } else {
            "check that the nodes run, and that these are their client addresses"
        };
        let mut failures = self.failures.values();
        let tls_step = failures.find_map(|status| tls::next_step(status));
        Error::unavailable(None, message)
            .with_outcome_unknown(self.unknown)
            .with_next_step(tls_step.unwrap_or(general_step))
    }

    fn timed_out(self, transport: &ClientTransport, within: Duration) -> Error {
        let Some(refusal) = &self.refusal else {
            return self.unreachable(transport);
        };
        let (nodes, text) = (transport.pool().authorities(), without_advice(refusal));
        let reason = epoch_proto::reason_of(refusal);
        let message = format!("no node of {nodes} served the call within {within:?}: {text}");
        Error::unavailable(reason, message).with_outcome_unknown(self.unknown)
    }
}

/// A refusal's text without the node's next step: the call has retried, and its error has its own.
fn without_advice(refusal: &Status) -> String {
    let (text, reason) = (describe(refusal), epoch_proto::reason_of(refusal));
    let advice = reason.map(|reason| format!("; {}", reason.next_step()));
    let bare = advice.and_then(|advice| text.strip_suffix(&advice));
    bare.unwrap_or(&text).to_owned()
}

/// The root cause of a transport failure: the layers above it only say "transport error".
fn root_cause(status: &Status) -> String {
    if tls::is_other_protocol(status) {
        return "something else listens there".to_owned();
    }
    if is_wrong_cluster(status) {
        return without_advice(status);
    }
    let root = sources(status).last();
    root.map_or_else(|| describe(status), ToString::to_string)
}

/// The error for a status that ends a call.
pub(crate) fn to_error(status: &Status) -> Error {
    let text = describe(status);
    match (epoch_proto::reason_of(status), status.code()) {
        (Some(reason), _) => Error::refused(reason, status.message()),
        // tonic's code for a message above the server's size limit.
        (None, Code::OutOfRange) => Error::refused(Reason::TooLarge, text),
        (None, code) if epoch_proto::is_refusal(status) => Error::protocol(code, text),
        // For example a node's peer port, or another gRPC server.
        (None, code) if classify(status) == AttemptOutcome::Refused => {
            Error::protocol(code, format!("not a client listener? {text}"))
        }
        (None, _) => Error::unavailable(None, text),
    }
}

/// A status with its chain of causes: the transport's own messages say almost nothing.
pub(crate) fn describe(status: &Status) -> String {
    // tonic reads a proxy's error page as gRPC, and blames its first byte.
    if let Some((_, http_status)) = status.message().split_once("response with status: ")
        && !epoch_proto::is_refusal(status)
        && !http_status.starts_with("200")
    {
        return format!("a proxy or web server answered {http_status}");
    }
    let mut text = match status.message() {
        "" => status.code().description().to_owned(),
        message => message.to_owned(),
    };
    for cause in sources(status).map(ToString::to_string) {
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_without_a_message_is_described_by_its_code() {
        let error = to_error(&Status::unimplemented(""));
        assert_eq!(error.kind(), ErrorKind::Protocol(Code::Unimplemented));
        let code = Code::Unimplemented.description();
        assert!(error.to_string().ends_with(code), "{error}");
    }

    #[test]
    fn a_proxys_error_is_not_a_protocol_error() {
        let error = to_error(&Status::resource_exhausted("too many requests"));
        assert_eq!(error.kind(), ErrorKind::Unavailable(None));
    }
}
