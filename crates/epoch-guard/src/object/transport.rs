//! This is the HTTP layer below the S3 library. It adds the retries that AWS's SDKs make. It can
//! also stall a probe's write, and make a delete conditional.

use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use futures::{StreamExt as _, stream};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpResponseBody, HttpService, ReqwestConnector,
};
use object_store::{ClientConfigKey as Setting, ClientOptions};
use reqwest::{Certificate, NoProxy, Proxy};
use tokio::sync::Notify;

/// The codes of transient errors that can come with a 4xx status. The library looks only at the
/// status.
const PASSING_CODES: [&str; 16] = [
    "BadDigest",
    "BandwidthLimitExceeded",
    "IDPCommunicationError",
    "IncompleteBody",
    "OperationAborted",
    "PriorRequestNotComplete",
    "RequestLimitExceeded",
    "RequestThrottled",
    "RequestThrottledException",
    "RequestTimeout",
    "RequestTimeoutException",
    "SlowDown",
    "ThrottledException",
    "Throttling",
    "ThrottlingException",
    "TooManyRequestsException",
];

tokio::task_local! {
    /// The ETag that this task's deletes must match. It is passed this way because the library's
    /// delete takes no options. A prune's probe checks that the condition reaches the store.
    pub(super) static DELETE_IF_MATCH: http::HeaderValue;
}

/// Travels with the request of a write that takes part in the probe's [race](super::race).
#[derive(Debug, Default)]
pub(super) struct Racer {
    pub(super) stall: Option<Arc<Stall>>,
    /// The status of the request's first try, or the reason why that try failed. Only the error's
    /// message is kept here, because the error itself is passed on to the S3 library and cannot be
    /// cloned.
    pub(super) first_answer: OnceLock<Result<http::StatusCode, String>>,
}

#[derive(Debug, Default)]
pub(super) struct Stall {
    pub(super) reached: Notify,
    pub(super) released: Notify,
}

type AnyError = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug, Default)]
pub(super) struct S3Connector {
    /// The text of `AWS_CA_BUNDLE`, which cannot be read back from the library's options.
    pub(super) roots_pem: Vec<u8>,
}

impl HttpConnector for S3Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(S3Transport {
            client: ReqwestConnector::default().connect(options)?,
            stalling_client: tokio::sync::OnceCell::new(),
            options: options.clone(),
            roots_pem: self.roots_pem.clone(),
        }))
    }
}

#[derive(Debug)]
struct S3Transport {
    client: HttpClient,
    /// The client for stalled writes. The library's own client can send only whole bodies.
    stalling_client: tokio::sync::OnceCell<reqwest::Client>,
    options: ClientOptions,
    roots_pem: Vec<u8>,
}

#[async_trait]
impl HttpService for S3Transport {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if request.method() == http::Method::DELETE
            && let Ok(tag) = DELETE_IF_MATCH.try_with(Clone::clone)
        {
            request.headers_mut().insert(http::header::IF_MATCH, tag);
        }
        // Only a request's first try takes part in the probe's race, because a retry is sent after
        // the race is over.
        let racer = request.extensions().get::<Arc<Racer>>().cloned();
        let racer = racer.filter(|racer| racer.first_answer.get().is_none());
        let answer = match racer.as_ref().and_then(|racer| racer.stall.clone()) {
            Some(stall) => self.send_stalled(request, stall).await.map_err(passing),
            None => self.client.execute(request).await,
        };
        let answer = mark_passing(answer).await;
        if let Some(racer) = racer {
            let status = answer.as_ref().map(HttpResponse::status);
            racer
                .first_answer
                .get_or_init(|| status.map_err(HttpError::to_string));
        }
        answer
    }
}

impl S3Transport {
    /// Sends all but the body's last byte, and that byte when the stall is released.
    async fn send_stalled(
        &self,
        request: HttpRequest,
        stall: Arc<Stall>,
    ) -> Result<HttpResponse, AnyError> {
        let build = || async { self.build_stalling_client() };
        let client = self.stalling_client.get_or_try_init(build).await?;
        let (head, body) = request.into_parts();
        let mut start = HttpResponseBody::new(body).bytes().await?;
        let end = start.split_off(start.len().saturating_sub(1));
        let chunks = stream::iter([start]).chain(stream::once(async move {
            stall.reached.notify_one();
            stall.released.notified().await;
            end
        }));
        let answer = client
            .request(head.method, head.uri.to_string())
            .headers(head.headers)
            .body(reqwest::Body::wrap_stream(chunks.map(Ok::<_, !>)))
            .send()
            .await?;
        let status = answer.status();
        let headers = answer.headers().clone();
        let mut response = HttpResponse::new(answer.bytes().await?.into());
        *response.status_mut() = status;
        *response.headers_mut() = headers;
        Ok(response)
    }

    /// Builds a client that takes the same route to the store as the library's client, and trusts
    /// the same servers.
    fn build_stalling_client(&self) -> reqwest::Result<reqwest::Client> {
        let value = |setting| self.options.get_config_value(&setting);
        let is_set = |setting| {
            let text = value(setting).unwrap_or_default().to_ascii_lowercase();
            matches!(text.as_str(), "1" | "true" | "on" | "yes" | "y")
        };
        let mut roots = Certificate::from_pem_bundle(&self.roots_pem)?;
        let mut builder = reqwest::Client::builder()
            .user_agent(value(Setting::UserAgent).unwrap_or("epoch-guard".to_owned()))
            .https_only(!is_set(Setting::AllowHttp))
            .danger_accept_invalid_certs(is_set(Setting::AllowInvalidCertificates));
        if let Some(url) = value(Setting::ProxyUrl) {
            let excluded =
                value(Setting::ProxyExcludes).and_then(|hosts| NoProxy::from_string(&hosts));
            builder = builder.proxy(Proxy::all(url)?.no_proxy(excluded));
            if let Some(pem) = value(Setting::ProxyCaCertificate) {
                roots.push(Certificate::from_pem(pem.as_bytes())?);
            }
        }
        if is_set(Setting::Http2Only) {
            builder = builder.http2_prior_knowledge();
        } else if is_set(Setting::Http1Only) {
            builder = builder.http1_only();
        }
        match is_set(Setting::NoSystemCertificates) {
            true => builder.tls_certs_only(roots).build(),
            false => builder.tls_certs_merge(roots).build(),
        }
    }
}

/// Turns each transient failure into one that the library retries.
///
/// All of the guard's requests can be repeated: contents have unique names, and a pointer's
/// condition holds only once.
async fn mark_passing(answer: Result<HttpResponse, HttpError>) -> Result<HttpResponse, HttpError> {
    let response = answer.map_err(|error| match error.kind() {
        HttpErrorKind::Interrupted | HttpErrorKind::Timeout => passing(error),
        _ => error,
    })?;
    if !matches!(response.status().as_u16(), 400 | 403 | 409) {
        return Ok(response);
    }
    let (head, body) = response.into_parts();
    let body = body.bytes().await.map_err(passing)?;
    let text = String::from_utf8_lossy(&body);
    let is_named = |code: &&str| text.contains(&format!("<Code>{code}</Code>"));
    match PASSING_CODES.into_iter().find(is_named) {
        Some(code) => Err(passing(format!("the store answered {code}"))),
        None => Ok(HttpResponse::from_parts(head, body.into())),
    }
}

/// Wraps `cause` in the kind of error that the library retries for every HTTP method.
fn passing(cause: impl Into<AnyError>) -> HttpError {
    HttpError::new_boxed(HttpErrorKind::Request, cause.into())
}
