//! The calls to one listed node, outside the public API.

use std::time::{Duration, UNIX_EPOCH};

use epoch_client::Tls;
use epoch_core::{Reason, error_chain};
use epoch_proto::duration;
use epochd_enrolment::messages::{self, Answer, Delivery, Description, ListedNode, Request};
use epochd_enrolment::{FormingSecret, MessageError};
use reqwest::header::DATE;
use reqwest::{ClientBuilder, RequestBuilder, StatusCode};

use crate::error::{FormError, Refusal, Result};

/// The time-out for a node's answer. It is long enough for a silent name server, or for a
/// delivery's flushes on a slow disk.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);
/// Nothing is issued to a node whose clock differs from this machine's by more. Certificates are
/// backdated by a day, so every clock that is about as close accepts them.
const CLOCK_DIFFERENCE_S_MAX: u64 = 3_600;

/// A listed node that has answered.
#[derive(Debug, Clone)]
pub(crate) struct Sighting {
    pub(crate) listed: ListedNode,
    pub(crate) is_tls: bool,
    /// The node's description of itself. `None` if the node has no ticket. Such a node cannot be
    /// waiting to join, so it is already a member of some cluster.
    pub(crate) description: Option<Description>,
    /// The time in the header of the node's answer, in seconds since 1970.
    pub(crate) clock_s: Option<u64>,
}

impl Sighting {
    pub(crate) fn address(&self) -> String {
        self.listed.client.clone()
    }

    /// Refuses if the node's clock and this machine's disagree. Call it before anything is issued
    /// with this machine's time.
    pub(crate) fn check_clock(&self) -> Result {
        let now_s = epoch_os::clock::unix_ms() / 1_000;
        match self.clock_s {
            Some(node_s) if node_s.abs_diff(now_s) > CLOCK_DIFFERENCE_S_MAX => {
                let side = if now_s > node_s { "ahead of" } else { "behind" };
                let difference = format!("{} {side}", duration::rough(node_s.abs_diff(now_s)));
                Err(Refusal::Clock {
                    difference,
                    address: self.address(),
                }
                .into())
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn url(&self) -> String {
        let scheme = if self.is_tls { "https" } else { "http" };
        format!("{scheme}://{}", self.listed.client)
    }

    /// Returns why the node is not ready, or `None` if it is ready. This call verifies the node's
    /// certificate in the same way as clients will.
    pub(crate) async fn readiness(&self, tls: Option<&Tls>) -> Result<Option<String>> {
        let mut config = match tls {
            Some(tls) => tls.http_config(),
            None => return self.ask_ready(unverified()).await,
        };
        config.alpn_protocols.clear();
        self.ask_ready(ClientBuilder::new().tls_backend_preconfigured(config))
            .await
    }

    async fn ask_ready(&self, builder: ClientBuilder) -> Result<Option<String>> {
        match fetch(http_client(builder)?.get(self.url() + "/readyz")).await {
            Ok((StatusCode::OK, ..)) => Ok(None),
            Ok((status, body, _clock_s)) => {
                Ok(Some(problem(&body, "detail").unwrap_or(status.to_string())))
            }
            // The node has just answered a request for which its certificate was not verified. So
            // if this verified connection fails, the certificate is not trusted.
            Err(error) if self.is_tls && error.is_connect() && !error.is_timeout() => {
                let why = error_chain(&error.without_url());
                Err(Refusal::Untrusted {
                    address: self.address(),
                    why,
                }
                .into())
            }
            Err(error) => Err(self.silent(error)),
        }
    }

    fn silent(&self, error: reqwest::Error) -> FormError {
        let why = error_chain(&error.without_url());
        FormError::Unfinished(format!("{} does not answer: {why}", self.listed.client))
    }

    /// Returns the error for a node that has changed since it was inspected. The run's next
    /// inspection will show its new state.
    pub(crate) fn changed(&self) -> FormError {
        FormError::Unfinished(format!("{} has changed meanwhile", self.listed.client))
    }
}

/// Sends requests to nodes, and authenticates the messages with the forming secret.
#[derive(Debug)]
pub(crate) struct Courier {
    secret: FormingSecret,
    http: reqwest::Client,
}

impl Courier {
    pub(crate) fn new(secret: FormingSecret) -> Result<Self> {
        Ok(Self {
            secret,
            http: http_client(unverified())?,
        })
    }

    /// Asks a node what it is: over TLS, or else in plaintext.
    pub(crate) async fn describe(&self, listed: &ListedNode) -> Result<Sighting> {
        let request = self
            .secret
            .seal_request(Request::Describe(listed.clone()))?;
        let mut node = Sighting {
            listed: listed.clone(),
            is_tls: true,
            description: None,
            clock_s: None,
        };
        let mut reply = self.post(&node, &request).await;
        if reply.as_ref().is_err_and(|error| !error.is_timeout()) {
            node.is_tls = false;
            reply = self.post(&node, &request).await.or(reply);
        }
        node.clock_s = reply.as_ref().ok().and_then(|(.., clock_s)| *clock_s);
        match self.open(&node, &request, reply)? {
            Some(Answer::Described(description)) => node.description = Some(*description),
            Some(_other) => return Err(node.changed()),
            None => {}
        }
        Ok(node)
    }

    /// Makes the node store the delivery, unless the node has changed since it was sighted.
    pub(crate) async fn deliver(&self, node: &Sighting, delivery: Delivery) -> Result {
        let description = node.description.as_ref().ok_or_else(|| node.changed())?;
        let challenge = description.challenge.clone();
        let request = self.secret.seal_request(Request::Deliver {
            challenge,
            delivery,
        })?;
        match self.open(node, &request, self.post(node, &request).await)? {
            Some(Answer::Done) => Ok(()),
            _ => Err(node.changed()),
        }
    }

    async fn post(&self, node: &Sighting, request: &str) -> Reply {
        fetch(
            self.http
                .post(node.url() + messages::PATH)
                .body(request.to_owned()),
        )
        .await
    }

    /// Opens a node's sealed reply. `None` if the node has no ticket.
    fn open(&self, node: &Sighting, request: &str, reply: Reply) -> Result<Option<Answer>> {
        let (status, body, _clock_s) = reply.map_err(|error| node.silent(error))?;
        let address = node.address();
        let reason = problem(&body, "reason");
        if reason.as_deref() == Some(Reason::NotFound.as_str()) {
            return Ok(None);
        }
        if reason.as_deref() == Some(Reason::PermissionDenied.as_str()) {
            return Err(Refusal::OtherTicket(address).into());
        }
        if status != StatusCode::OK {
            let why = format!("{address} answers {status}: is that a node's client port?");
            return Err(FormError::Unfinished(why));
        }
        let why = match self.secret.open_answer(request.as_bytes(), &body) {
            Err(MessageError::Unproven) => return Err(Refusal::OtherTicket(address).into()),
            Err(error) => error.to_string(),
            Ok(Answer::Refused(why)) => why,
            Ok(answer) => return Ok(Some(answer)),
        };
        Err(Refusal::ByNode { address, why }.into())
    }
}

/// An answer's status, its body, and its time in seconds since 1970.
type Reply = reqwest::Result<(StatusCode, Vec<u8>, Option<u64>)>;

/// Returns a builder for an HTTP client that does not verify certificates, because a waiting node
/// has none to verify. That is safe: sealed messages are authenticated, and hold no secret.
fn unverified() -> ClientBuilder {
    ClientBuilder::new().tls_danger_accept_invalid_certs(true)
}

/// Builds a client that connects as the nodes and their clients do: without a proxy, and only to
/// the given address.
fn http_client(builder: ClientBuilder) -> Result<reqwest::Client> {
    builder
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none())
        .pool_max_idle_per_host(0)
        .timeout(ANSWER_WITHIN)
        .build()
        .map_err(|error| FormError::Local(error.into()))
}

/// Sends the request, and reads its answer. A body that is too long is truncated, and then fails
/// authentication.
async fn fetch(request: RequestBuilder) -> Reply {
    let mut response = request.send().await?;
    let mut body = Vec::new();
    while body.len() <= messages::BYTES_MAX
        && let Some(chunk) = response.chunk().await?
    {
        body.extend_from_slice(&chunk);
    }
    let clock_s = response.headers().get(DATE).and_then(|date| {
        let time = httpdate::parse_http_date(date.to_str().ok()?).ok()?;
        Some(time.duration_since(UNIX_EPOCH).ok()?.as_secs())
    });
    Ok((response.status(), body, clock_s))
}

/// One field of the API's JSON error.
fn problem(body: &[u8], member: &str) -> Option<String> {
    let problem: serde_json::Value = serde_json::from_slice(body).ok()?;
    problem[member].as_str().map(str::to_owned)
}
