//! The Acquire RPC, which can wait in a queue for a limited or an unlimited time.

use std::time::Duration;

use epoch_proto::batch::Batchable as _;
use epoch_proto::{duration, v1};
use prost::Message as _;

use super::Client;
use crate::error::{Error, ErrorKind};
use crate::transport::retry::RESTART_PAUSE;
use crate::transport::tries::CallEffect::Repeatable;
use crate::transport::unary::CallTerms;

/// The longest wait that a node accepts.
const WAIT_MS_MAX: u64 = 24 * 3_600 * 1_000;

impl Client {
    /// Acquires a scope, or any one of a set, for a session, or waits for it. A repeat with the same
    /// request id is the same acquire, and keeps its place in the queue.
    ///
    /// The call may take as long as the wait plus the usual deadline.
    ///
    /// # Errors
    /// `SCOPE_HELD` if another session holds the scope. `WAIT_EXPIRED` if the scope stayed held for
    /// the whole wait.
    pub async fn acquire(&self, request: v1::AcquireRequest) -> Result<v1::Grant, Error> {
        // Treat a malformed wait as zero here: the node refuses it anyway.
        let wait_ms = request.wait.as_ref().and_then(duration::to_ms);
        let wait = Duration::from_millis(wait_ms.unwrap_or(0));
        let request = EncodedAcquire::new(request);
        let encode = |left: Duration| match wait.is_zero() {
            true => request.fields.clone(),
            // Wait at least 1 ms: a retry without a wait would cancel the queued wait.
            false => request.with_wait(duration::ceil_ms(left).max(1)),
        };
        self.send_acquire(&request, wait, &encode).await
    }

    /// Like [`Client::acquire`], but waits without a limit, whatever the request's `wait` is. The
    /// call outlasts an outage of the cluster, unless this client has never reached the cluster.
    ///
    /// # Errors
    /// `WAIT_EXPIRED` if the cluster has given the wait up, because this client was cut off for
    /// over 10 s. Wait again with a new request id.
    pub async fn acquire_without_limit(
        &self,
        mut request: v1::AcquireRequest,
    ) -> Result<v1::Grant, Error> {
        request.wait = None;
        let request = EncodedAcquire::new(request);
        // The transport repeats a waiting call every 40 s, and each repeat restarts the node's timer.
        let encode = |_left| request.with_wait(WAIT_MS_MAX);
        if self.transport().pool().home().is_none() {
            // Report a wrong address, instead of waiting for it.
            let reached = self.who_am_i(v1::WhoAmIRequest {}).await;
            if let Err(error) = reached
                && matches!(error.kind(), ErrorKind::Unavailable(_))
                && !self.is_outage(&error)
            {
                return Err(error);
            }
        }
        let mut is_unknown = false;
        loop {
            let error = match self.send_acquire(&request, Duration::MAX, &encode).await {
                Ok(grant) => return Ok(grant),
                Err(error) => error,
            };
            is_unknown |= error.outcome_unknown();
            if !self.is_outage(&error) {
                return Err(error.with_outcome_unknown(is_unknown));
            }
            tokio::time::sleep(RESTART_PAUSE).await;
        }
    }

    async fn send_acquire(
        &self,
        request: &EncodedAcquire,
        wait: Duration,
        encode: &(dyn Fn(Duration) -> Vec<u8> + Sync),
    ) -> Result<v1::Grant, Error> {
        let terms = CallTerms {
            effect: Repeatable,
            wait,
            batch_method: Some(v1::AcquireRequest::METHOD),
        };
        let granted = self.transport().unary::<v1::AcquireRequest>(terms, encode);
        let explain = |error| explain_dropped_set(error, request.is_of_set);
        granted.await.map_err(explain)
    }

    /// Whether `error` means that a cluster which this client has reached before does not serve
    /// now. If no node has ever answered, the likelier cause is a wrong address.
    pub(crate) fn is_outage(&self, error: &Error) -> bool {
        matches!(error.kind(), ErrorKind::Unavailable(_))
            && self.transport().pool().home().is_some()
    }
}

/// An acquire as it is kept during its wait. Encoded, the names of a large set need one allocation,
/// and not one each.
struct EncodedAcquire {
    /// The encoded fields without a valid `wait`. Each try appends the time that is left.
    fields: Vec<u8>,
    is_of_set: bool,
}

impl EncodedAcquire {
    fn new(mut request: v1::AcquireRequest) -> Self {
        request
            .wait
            .take_if(|wait| duration::to_ms(wait).is_some_and(|ms| ms > 0));
        Self {
            fields: request.encode_to_vec(),
            is_of_set: request.any_of.is_some() && request.scope.is_empty(),
        }
    }

    /// Concatenated protobuf messages decode as one.
    fn with_wait(&self, wait_ms: u64) -> Vec<u8> {
        let wait = v1::AcquireRequest {
            wait: Some(duration::from_ms(wait_ms)),
            ..v1::AcquireRequest::default()
        };
        [self.fields.as_slice(), &wait.encode_to_vec()].concat()
    }
}

/// A node that does not know sets drops `any_of`, and then refuses the empty `scope`.
pub(super) fn explain_dropped_set(error: Error, is_of_set: bool) -> Error {
    if !is_of_set || !error.is_about_field("scope") {
        return error;
    }
    Error::node_too_old("no scope of the set was acquired")
        .with_outcome_unknown(error.outcome_unknown())
}
