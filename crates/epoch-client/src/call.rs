//! One call: attempts on one node after another, within one deadline.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::future::Future;
use std::time::Duration;

use epoch_core::Reason;
use tokio::time::{Instant, sleep_until, timeout_at};
use tonic::{Code, Request, Response, Status};

use crate::client::Client;
use crate::endpoint::Endpoint;
use crate::error::{Error, ErrorKind};
use crate::options::LONGEST;
use crate::pool::Channel;
use crate::retry::{Verdict, pauses, verdict};
use crate::tls::{self, Tls};

/// What asking twice does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    /// It changes nothing.
    Read,
    /// It changes something, and the same request again is recognised.
    Repeatable,
    /// It changes something, and would change more when it was repeated.
    Once,
}

impl Client {
    /// Sends `request` until there is a definite answer or the deadline ends.
    pub(crate) async fn call<Req, Res, Fut>(
        &self,
        effect: Effect,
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

    /// As [`call`](Self::call), for a call that a node may keep for as long as `wait` before it
    /// answers. Each attempt sends the `request` for what is left of the wait; the deadline and
    /// the time of an attempt are counted on top of it.
    pub(crate) async fn call_waiting<Req, Res, Fut>(
        &self,
        effect: Effect,
        wait: Duration,
        request: impl Fn(Duration) -> Req,
        send: impl Fn(Channel, Request<Req>) -> Fut,
    ) -> Result<Res, Error>
    where
        Fut: Future<Output = Result<Response<Res>, Status>>,
    {
        let wait = wait.min(LONGEST);
        let wait_end = Instant::now() + wait;
        let deadline = wait_end + self.options().deadline;
        let mut pauses = pauses();
        let mut attempts = Attempts {
            effect,
            unknown: false,
            failures: BTreeMap::new(),
            refusal: None,
        };
        loop {
            let node = self.pool().pick();
            let now = Instant::now();
            let left = wait_end.saturating_duration_since(now);
            let attempt_end = (now + left + self.options().attempt_timeout).min(deadline);
            let mut attempt = Request::new(request(left));
            attempt.set_timeout(attempt_end.saturating_duration_since(now));
            let long = (!wait.is_zero()).then(|| node.long.channel());
            let channel = long.as_deref().unwrap_or(&node.channel).clone();
            match timeout_at(attempt_end, send(channel, attempt)).await {
                Ok(Ok(response)) => {
                    self.pool().answered(&node, response.metadata());
                    return Ok(response.into_inner());
                }
                Ok(Err(status)) => {
                    let verdict = self.pool().judge(&node, &status);
                    attempts.failed(&node.endpoint, verdict, status)?;
                }
                Err(_elapsed) => {
                    self.pool().unanswered(&node);
                    let status = Status::deadline_exceeded("the node did not answer in time");
                    attempts.failed(&node.endpoint, Verdict::Unknown, status)?;
                }
            }
            if attempts.reached_nobody(self) {
                let unreachable = attempts.unreachable(self);
                if attempts
                    .failures
                    .values()
                    .all(|status| tls::is_other_protocol(status))
                {
                    return Err(unreachable);
                }
                self.report_unreachable(unreachable);
            }
            let pause = pauses.next().unwrap_or(Duration::ZERO);
            let next = Instant::now() + pause;
            if next >= deadline {
                return Err(attempts.given_up(self, wait + self.options().deadline));
            }
            tracing::debug!(node = %node.endpoint, ?pause, "asking again");
            sleep_until(next).await;
        }
    }
}

struct Attempts {
    effect: Effect,
    unknown: bool,
    /// The last failure at each endpoint where no node answered.
    failures: BTreeMap<Endpoint, Status>,
    /// The last answer of a node. It says more than the failures to reach the others.
    refusal: Option<Status>,
}

impl Attempts {
    /// Counts a failed attempt; an error ends the call.
    fn failed(&mut self, at: &Endpoint, verdict: Verdict, status: Status) -> Result<(), Error> {
        let unknown = matches!(verdict, Verdict::Unknown | Verdict::Failed);
        self.unknown |= unknown && self.effect != Effect::Read;
        let again = match verdict {
            Verdict::Refused | Verdict::Failed => false,
            Verdict::NotDone => true,
            // Not known to have failed, a second one could take effect beside the first.
            Verdict::Unknown => self.effect != Effect::Once,
        };
        if !again {
            let error = refused(&status);
            let error = match error.kind() {
                ErrorKind::Protocol(code) => {
                    Error::protocol(code, format!("{}: {error}", at.authority()))
                }
                _ => error,
            };
            return Err(error.with_outcome_unknown(self.unknown));
        }
        if epoch_proto::is_refusal(&status) {
            self.refusal = Some(status);
        } else {
            self.failures.insert(at.clone(), status);
        }
        Ok(())
    }

    /// Whether every endpoint was tried, and no node has answered.
    fn reached_nobody(&self, client: &Client) -> bool {
        let tried = |endpoint: &Endpoint| self.failures.contains_key(endpoint);
        self.refusal.is_none() && client.pool().endpoints().all(tried)
    }

    /// What happened at each endpoint.
    fn unreachable(&self, client: &Client) -> Error {
        let mut by_cause: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (endpoint, status) in &self.failures {
            by_cause
                .entry(cause(status))
                .or_default()
                .push(endpoint.authority());
        }
        let causes = by_cause
            .iter()
            .map(|(cause, at)| format!("{} ({cause})", at.join(", ")));
        let message = format!(
            "no epochd node answers at {}",
            causes.collect::<Vec<_>>().join(", ")
        );
        // A node that refuses a certificate ends the connection, which may be all that is seen of it.
        let shows_certificate = client
            .options()
            .tls
            .as_ref()
            .is_some_and(Tls::shows_certificate);
        let mut of_tls = self
            .failures
            .values()
            .filter_map(|status| tls::next_step(status));
        let next_step = of_tls.next().unwrap_or(match shows_certificate {
            true => {
                "check that the nodes run at these addresses, and in their logs whether they refuse this \
                 client's certificate"
            }
            false => "check that the nodes run, and that these are their client addresses",
        });
        Error::unavailable(None, message)
            .with_outcome_unknown(self.unknown)
            .with_next_step(Some(next_step))
    }

    fn given_up(self, client: &Client, within: Duration) -> Error {
        let Some(refusal) = &self.refusal else {
            return self.unreachable(client);
        };
        let (asked, said) = (client.pool().shown(), said(refusal));
        let reason = epoch_proto::reason_of(refusal);
        // The node's advice to try again has been followed.
        let advice = reason.map(|reason| format!("; {}", reason.next_step()));
        let said = advice
            .and_then(|advice| said.strip_suffix(&advice))
            .unwrap_or(&said);
        let message = format!("no node of {asked} served the call within {within:?}: {said}");
        Error::unavailable(reason, message).with_outcome_unknown(self.unknown)
    }
}

/// The root cause of a transport failure: the layers above it only say "transport error".
fn cause(status: &Status) -> String {
    if tls::is_other_protocol(status) {
        return "something else listens there".to_owned();
    }
    let causes = std::iter::successors(status.source(), |error| (*error).source());
    causes
        .last()
        .map_or_else(|| said(status), ToString::to_string)
}

pub(crate) fn refused(status: &Status) -> Error {
    match (epoch_proto::reason_of(status), status.code()) {
        (Some(reason), _) => Error::refused(reason, status.message()),
        // A node's transport says so of a message beyond its limit.
        (None, Code::OutOfRange) => Error::refused(Reason::TooLarge, said(status)),
        (None, code) if epoch_proto::is_refusal(status) => Error::protocol(code, said(status)),
        // Another port of a node, say, or another server.
        (None, code) if verdict(status) == Verdict::Refused => {
            Error::protocol(code, format!("not a client listener? {}", said(status)))
        }
        (None, _) => Error::unavailable(None, said(status)),
    }
}

/// A status in words, with what caused it: the transport's own texts say next to nothing.
pub(crate) fn said(status: &Status) -> String {
    let mut text = match status.message() {
        "" => status.code().description().to_owned(),
        message => message.to_owned(),
    };
    let mut source = status.source();
    while let Some(error) = source {
        let cause = error.to_string();
        if !text.contains(&cause) {
            text.push_str(": ");
            text.push_str(&cause);
        }
        source = error.source();
    }
    text
}
