//! Tracks the failed tries of one call. Decides whether another try may follow, and builds the
//! call's error otherwise.
//!
//! Invariant: once a try may have taken effect, every error of the call says that the outcome is
//! unknown. Otherwise a caller would take a new request id, and repeat the effect.

use std::collections::BTreeMap;
use std::time::Duration;

use epoch_core::Reason;
use tonic::{Code, Status};

use super::ClientTransport;
use super::channel::SentMark;
use super::endpoint::Endpoint;
use super::greeting::is_wrong_cluster;
use super::retry::{TryOutcome, sources};
use super::status::{describe, timed_out, to_error};
use super::tls::{self, Tls};
use crate::error::{Error, ErrorKind};

/// Whether a call is safe to send twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CallEffect {
    /// The call changes nothing.
    Read,
    /// The call changes something, and the cluster recognises a repeat.
    Repeatable,
    /// The call changes something, and a repeat would change more.
    Once,
}

/// The failed tries of one call.
pub(super) struct Tries {
    effect: CallEffect,
    /// Whether one of the tries may have taken effect.
    unknown: bool,
    /// The last failure at each endpoint where no node of the client's cluster answered.
    failures: BTreeMap<Endpoint, Status>,
    /// The last refusal by a node. It explains more than the failures to reach the others.
    refusal: Option<Status>,
}

impl Tries {
    pub(super) fn new(effect: CallEffect) -> Self {
        Self {
            effect,
            unknown: false,
            failures: BTreeMap::new(),
            refusal: None,
        }
    }

    /// Records a failed try. Returns an error if the call must end.
    pub(super) fn failed(
        &mut self,
        at: &Endpoint,
        outcome: TryOutcome,
        status: Status,
    ) -> Result<(), Error> {
        let unknown = matches!(outcome, TryOutcome::Unknown | TryOutcome::Failed);
        self.unknown |= unknown && self.effect != CallEffect::Read;
        let retry = match outcome {
            TryOutcome::Refused | TryOutcome::Failed => false,
            TryOutcome::NotDone => true,
            // Do not retry a call whose effect is `Once`: the first try may have succeeded, and a
            // second try would take effect as well.
            TryOutcome::Unknown => self.effect != CallEffect::Once,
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

    /// Records a try that got no answer. If the try was cut short before it was sent, it does not
    /// replace an earlier failure of its endpoint.
    pub(super) fn abandoned(
        &mut self,
        at: &Endpoint,
        sent: &SentMark,
        was_cut_short: bool,
    ) -> Result<(), Error> {
        match sent.is_set() {
            true => self.failed(at, TryOutcome::Unknown, timed_out()),
            false if was_cut_short && self.failures.contains_key(at) => Ok(()),
            false => self.failed(at, TryOutcome::NotDone, timed_out()),
        }
    }

    /// Whether every endpoint was tried, and no node has answered.
    fn reached_nobody(&self, transport: &ClientTransport) -> bool {
        let tried = |endpoint: &Endpoint| self.failures.contains_key(endpoint);
        self.refusal.is_none() && transport.pool().endpoints().all(tried)
    }

    /// If no node has answered, reports that to `Client::unreachable`. Returns an error if a retry
    /// cannot help.
    pub(super) fn report_if_unreachable(&self, transport: &ClientTransport) -> Result<(), Error> {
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
            // Report a final refusal only if every endpoint leads to another cluster. While some
            // are silent, the client's cluster may still come back.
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

    pub(super) fn timed_out(self, transport: &ClientTransport, within: Duration) -> Error {
        let Some(refusal) = &self.refusal else {
            return self.unreachable(transport);
        };
        let nodes = transport.pool().authorities();
        let text = without_advice(refusal);
        let reason = epoch_proto::reason_of(refusal);
        let message = format!("no node of {nodes} served the call within {within:?}: {text}");
        Error::unavailable(reason, message).with_outcome_unknown(self.unknown)
    }
}

/// A refusal's text without the node's advice. The call has already retried, and its error gives
/// its own next step.
fn without_advice(refusal: &Status) -> String {
    let text = describe(refusal);
    let reason = epoch_proto::reason_of(refusal);
    let advice = reason.map(|reason| format!("; {}", reason.next_step()));
    let bare = advice.and_then(|advice| text.strip_suffix(&advice));
    bare.unwrap_or(&text).to_owned()
}

/// Returns the root cause of a transport failure, because the errors that wrap it only say
/// "transport error".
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
