//! The `tower` layer.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use epoch_core::HolderKey;
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Body;
use hyper::header::{HeaderValue, LOCATION};
use hyper::{Request, Response};
use serde_json::Value;
use tower::{BoxError, Layer, Service};

use super::origin::Origin;
use super::{Credentials, Replay, refused};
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
/// The layer logs a warning if the gateway replays a failure, or replays a call whose intent it has
/// guessed.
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

    fn attach<B>(&self, request: &mut Request<B>) -> Result<(), Error> {
        let method = request.method();
        let url = self.origin.url(request.uri().path());
        let shown = Credentials::new(&self.grant, self.key.as_deref(), method.as_str(), &url)?;
        let headers = request.headers_mut();
        headers.insert("epoch-certificate", sensitive(shown.certificate)?);
        if let Some(proof) = shown.proof {
            headers.insert("epoch-proof", sensitive(proof)?);
        }
        headers.insert("epoch-redirect", HeaderValue::from_static("manual"));
        Ok(())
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
        let attached = self.layer.attach(&mut request);
        let sent = attached.map(|()| self.inner.call(request));
        let grant = self.layer.grant.clone();
        Box::pin(async move {
            let (mut head, body) = sent?.await.map_err(unanswered)?.into_parts();
            let header = |name| head.headers.get(name)?.to_str().ok();
            if let Some(reason) = header("epoch-reason") {
                let problem = read_json(body).await.unwrap_or_default();
                let status = format!("HTTP {}", head.status);
                let detail = problem["detail"].as_str().unwrap_or(&status);
                return Err(refused(&grant, reason, detail, header("epoch-call")));
            }
            if header("idempotent-replayed").is_some() {
                let replay = Replay {
                    // Recognise a replayed failure by `epoch-detail`, not by `epoch-outcome`. The
                    // gateway also sets `epoch-outcome` on an error that the upstream API itself
                    // has replayed.
                    is_failure: header("epoch-detail").is_some(),
                    is_guessed: header("epoch-guessed").is_some(),
                    detail: header("epoch-detail"),
                };
                replay.warn(&grant);
            }
            if let Some(location) = head.headers.remove("epoch-location") {
                head.headers.insert(LOCATION, location);
            }
            Ok(Response::from_parts(head, body))
        })
    }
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
