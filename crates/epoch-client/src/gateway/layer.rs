//! The `tower` layer.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use epoch_core::{Epoch, HolderKey, Reason};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Body;
use hyper::header::{HeaderValue, LOCATION};
use hyper::{Request, Response};
use serde_json::Value;
use tower::{BoxError, Layer, Service};

use super::calls::PendingWrite;
use super::origin::Origin;
use super::{Credentials, is_superseded, refused, warn_of_failure};
use crate::error::Error;
use crate::session::Grant;

/// The limits on size and time for reading the body of a refusal or a receipt. Both are normally
/// small, but the refusal for a call in doubt can carry the upstream's own body.
const ANSWER_BYTES_MAX: usize = 64 * 1024;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// A `tower` layer for an HTTP client. It sends a grant's current certificate with each request to
/// a gateway's origin, and turns the gateway's refusals into an [`Error`]. Requests to other origins
/// pass unchanged. Once the grant is lost, requests to the gateway fail without being sent.
///
/// A read raises the gateway's fence first. Give each write an `Idempotency-Key`, unless its route
/// names it or is `repeatable`. Otherwise the write is refused under a task, and after a write with
/// its method and URL got no answer. A step can make one write without a key.
///
/// The layer logs a warning if the gateway replays a failure.
///
/// The layer and its services hold a clone of the grant, so end the grant explicitly with
/// [`Grant::release`].
///
/// # Redirects
///
/// A service above this layer may follow redirects, because it never sees the certificate. A
/// service below the layer would copy the certificate to any origin that a redirect names, so the
/// layer asks the gateway to hide the `Location` header from that service. That does not help if a
/// proxy in front of the gateway sends its own redirects. If you have such a proxy, switch
/// redirects off below the layer.
#[derive(Debug, Clone)]
pub struct GatewayLayer {
    origin: Origin,
    /// The gateway's URL, without a final slash.
    pub(super) base: Arc<str>,
    pub(super) grant: Grant,
    key: Option<Arc<HolderKey>>,
}

impl GatewayLayer {
    /// Fences all requests to the scheme, host and port of `url`. Barrier requests are sent below
    /// the path of `url`.
    ///
    /// # Errors
    /// `url` is not an `http://` or `https://` URL, or has a user name.
    pub fn new(url: &str, grant: &Grant) -> Result<Self, Error> {
        let unusable = || {
            Error::usage(format!(
                "{url:?} is not a gateway's URL; write it as in http://127.0.0.1:7680"
            ))
        };
        let url = url.parse().ok().ok_or_else(unusable)?;
        let origin = Origin::of(&url).ok_or_else(unusable)?;
        Ok(Self {
            base: origin.url(url.path().trim_end_matches('/')).into(),
            origin,
            grant: grant.clone(),
            key: None,
        })
    }

    /// Adds a proof of possession to each request. Open the session with this key's thumbprint:
    /// see [`OpenOptions::with_holder_key`](crate::OpenOptions::with_holder_key). A proof works
    /// once, so put retries above this layer.
    #[must_use]
    pub fn with_holder_key(mut self, key: impl Into<Arc<HolderKey>>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// Adds the layer's headers. Returns a value that tracks the request, if it is a write without a key.
    fn attach<B>(
        &self,
        request: &mut Request<B>,
        line: &str,
    ) -> Result<Option<PendingWrite>, Error> {
        let method = request.method();
        let url = self.origin.url(request.uri().path());
        let shown = Credentials::new(&self.grant, self.key.as_deref(), method.as_str(), &url)?;
        let is_unnamed = !method.is_safe() && !request.headers().contains_key("idempotency-key");
        let pending = is_unnamed.then(|| PendingWrite::new(&self.grant, line.to_owned()));
        let headers = request.headers_mut();
        headers.insert("epoch-certificate", sensitive(shown.certificate)?);
        if let Some(proof) = shown.proof {
            headers.insert("epoch-proof", sensitive(proof)?);
        }
        headers.insert("epoch-redirect", HeaderValue::from_static("manual"));
        if let Some(intent) = shown.task_intent {
            let name = if self.grant.lends_step_to(line) {
                "epoch-step"
            } else {
                "epoch-task"
            };
            headers.insert(name, sensitive(intent.into())?);
        }
        if pending.as_ref().is_some_and(PendingWrite::is_repetition) {
            headers.insert("epoch-unanswered", HeaderValue::from_static("true"));
        }
        Ok(pending)
    }
}

impl<S> Layer<S> for GatewayLayer {
    type Service = GatewayService<S>;

    fn layer(&self, inner: S) -> GatewayService<S> {
        let layer = self.clone();
        GatewayService { layer, inner }
    }
}

/// An HTTP client with a [`GatewayLayer`]. An error of that client becomes
/// [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable).
#[derive(Debug, Clone)]
pub struct GatewayService<S> {
    pub(super) layer: GatewayLayer,
    inner: S,
}

impl<S, B, R> Service<Request<B>> for GatewayService<S>
where
    S: Service<Request<B>, Response = Response<R>, Error: Into<BoxError>, Future: Send + 'static>,
    R: Body<Data: Send, Error: Into<BoxError>> + Send + 'static,
{
    type Response = Response<R>;
    type Error = Error;
    type Future = Pin<Box<dyn Future<Output = Result<Response<R>, Error>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        let unsent = |error| unanswered(error).with_outcome_unknown(false);
        self.inner.poll_ready(context).map_err(unsent)
    }

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        if Origin::of(request.uri()).as_ref() != Some(&self.layer.origin) {
            let sent = self.inner.call(request);
            return Box::pin(async { sent.await.map_err(unanswered) });
        }
        let grant = self.layer.grant.clone();
        // Read the epoch before the certificate, so that a refusal never ends a newer epoch.
        let epoch = grant.epoch();
        let line = format!("{} {}", request.method(), request.uri());
        let attached = self.layer.attach(&mut request, &line);
        let sent = attached.map(|pending| (self.inner.call(request), pending));
        Box::pin(async move {
            let (sent, pending) = sent?;
            let (mut head, body) = sent.await.map_err(unanswered)?.into_parts();
            let header = |name| head.headers.get(name)?.to_str().ok();
            // An unmarked 5xx may come from a proxy that gave up while the call goes on.
            let is_marked = header("epoch-reason")
                .or(header("epoch-revision"))
                .is_some();
            if let Some(pending) = pending
                && (is_marked || !head.status.is_server_error())
            {
                pending.answered();
            }
            if let Some(reason) = header("epoch-reason") {
                let problem = read_json(body).await.unwrap_or_default();
                let status = format!("HTTP {}", head.status);
                let detail = problem["detail"].as_str().unwrap_or(&status);
                let refusal = refused(reason, detail, header("epoch-call"));
                return Err(follow(&grant, epoch, refusal).await);
            }
            // Only a replayed failure has this header.
            if let Some(detail) = header("epoch-detail") {
                warn_of_failure(&grant, detail);
            }
            if let Some(mark) = header("epoch-step") {
                grant.gateway_calls().take_step(mark, &line)?;
            }
            if let Some(location) = head.headers.remove("epoch-location") {
                head.headers.insert(LOCATION, location);
            }
            Ok(Response::from_parts(head, body))
        })
    }
}

/// Returns the error for a refused call of this epoch. If the epoch has ended, the grant is lost, or
/// its step has a new epoch and can send the call again.
async fn follow(grant: &Grant, epoch: Epoch, refusal: Error) -> Error {
    if !is_superseded(&refusal) || grant.follow(epoch).await.is_err() {
        return refusal;
    }
    Error::refused(Reason::NotForwarded, "the step has moved to a new epoch")
}

pub(super) async fn read_json(body: impl Body<Error: Into<BoxError>>) -> Option<Value> {
    let reading = Limited::new(body, ANSWER_BYTES_MAX).collect();
    let read = tokio::time::timeout(ANSWER_TIMEOUT, reading).await.ok()?;
    serde_json::from_slice(&read.ok()?.to_bytes()).ok()
}

/// Builds a header value that `Debug` hides, and that HTTP/2 does not index.
fn sensitive(token: String) -> Result<HeaderValue, Error> {
    let malformed = |error| Error::malformed("a call for a certificate", error);
    let mut value = HeaderValue::try_from(token).map_err(malformed)?;
    value.set_sensitive(true);
    Ok(value)
}

fn unanswered(error: impl Into<BoxError>) -> Error {
    let error = error.into();
    let causes = std::iter::successors(error.source(), |cause| (*cause).source());
    let message = causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"));
    Error::unavailable(None, format!("the request got no answer: {message}"))
        .with_outcome_unknown(true)
        .with_next_step("check that the server runs; try again with the same Idempotency-Key")
}
