//! A client of the JSON API that returns every response whole: status, content type and body.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};

use crate::json::text;
use crate::wait;

/// The longest a single call may take.
const CALL_BOUND: Duration = Duration::from_secs(15);

/// The pause before a retry.
const RETRY_PAUSE: Duration = Duration::from_millis(25);

/// A client of one listener of one node.
#[derive(Debug, Clone)]
pub struct JsonClient {
    base: String,
    http: reqwest::Client,
    retries: bool,
    token: Option<String>,
}

/// A response, successful or not.
#[derive(Debug, Clone)]
pub struct HttpResponse {
    /// The HTTP status.
    pub status: u16,
    /// The media type.
    pub content_type: String,
    /// The body; null when it is not JSON.
    pub body: Value,
    /// The body as it was sent.
    pub text: String,
}

impl HttpResponse {
    /// The reason of a problem document.
    #[must_use]
    pub fn reason(&self) -> Option<&str> {
        self.body.get("reason")?.as_str()
    }

    /// The body of a success.
    ///
    /// # Errors
    /// The status is not 200.
    pub fn ok(self) -> Result<Value> {
        ensure!(self.status == 200, "status {}: {}", self.status, self.text);
        Ok(self.body)
    }

    /// The body of a success, as text.
    ///
    /// # Errors
    /// The status is not 200.
    pub fn ok_text(self) -> Result<String> {
        ensure!(self.status == 200, "status {}: {}", self.status, self.text);
        Ok(self.text)
    }

    /// Checks that this is a complete problem document with this status and reason.
    ///
    /// # Errors
    /// The response is anything else.
    pub fn is_problem(&self, status: u16, reason: &str) -> Result<()> {
        let is_complete = self.content_type == "application/problem+json"
            && self.body["status"] == status
            && self.body["title"].is_string()
            && self.body["detail"].is_string();
        ensure!(
            is_complete && self.status == status && self.reason() == Some(reason),
            "expected {status} {reason}: {self:?}"
        );
        Ok(())
    }
}

impl JsonClient {
    /// A client of the node at `host:port`. It retries while there is no leader, as every client
    /// must: a busy machine can cause an election at any time.
    ///
    /// # Errors
    /// The HTTP library cannot be set up.
    pub fn new(address: &str) -> Result<Self> {
        let http = reqwest::Client::builder().tls_certs_only([]);
        Self::build(format!("http://{address}"), http)
    }

    /// Like [`new`](Self::new), over TLS. `ca` is PEM, and so is `certificate`, which holds the
    /// client's certificate and its key.
    ///
    /// # Errors
    /// `ca` or `certificate` is malformed.
    pub fn over_tls(address: &str, ca: &[u8], certificate: Option<&[u8]>) -> Result<Self> {
        let ca = reqwest::Certificate::from_pem(ca)?;
        let mut http = reqwest::Client::builder().tls_certs_only([ca]);
        if let Some(certificate) = certificate {
            http = http.identity(reqwest::Identity::from_pem(certificate)?);
        }
        Self::build(format!("https://{address}"), http)
    }

    fn build(base: String, http: reqwest::ClientBuilder) -> Result<Self> {
        Ok(Self {
            base,
            // Loopback must not go through a proxy from the environment.
            http: http.no_proxy().timeout(CALL_BOUND).build()?,
            retries: true,
            token: None,
        })
    }

    /// The same client with a bearer token, or without one.
    #[must_use]
    pub fn with_token(&self, token: Option<&str>) -> Self {
        Self {
            token: token.map(str::to_owned),
            ..self.clone()
        }
    }

    /// The same client without retries.
    #[must_use]
    pub fn without_retries(&self) -> Self {
        Self {
            retries: false,
            ..self.clone()
        }
    }

    /// The listener's URL.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.base
    }

    /// The URL of the cluster's public keys.
    #[must_use]
    pub fn jwks_url(&self) -> String {
        format!("{}/.well-known/jwks.json", self.base)
    }

    /// A request with this client's token, for a caller that adds headers or reads a stream.
    ///
    /// # Errors
    /// `method` is malformed.
    pub fn request(&self, method: &str, path: &str) -> Result<RequestBuilder> {
        let url = format!("{}{path}", self.base);
        let request = self.http.request(method.parse::<Method>()?, url);
        Ok(match &self.token {
            Some(token) => request.bearer_auth(token),
            None => request,
        })
    }

    /// Sends any bytes as the body, without a content type.
    ///
    /// # Errors
    /// No response arrived.
    pub async fn raw(
        &self,
        method: &str,
        path: &str,
        body: impl AsRef<[u8]>,
    ) -> Result<HttpResponse> {
        let request = self.request(method, path)?;
        self.send(request.body(body.as_ref().to_vec())).await
    }

    /// Sends a request, and repeats it while there is no leader or quorum.
    ///
    /// # Errors
    /// No response arrived.
    pub async fn send(&self, request: RequestBuilder) -> Result<HttpResponse> {
        if !self.retries {
            return send_once(request).await;
        }
        let mut last = None;
        let retrying = async {
            loop {
                let copy = request.try_clone().context("a streamed body")?;
                let response = send_once(copy).await?;
                if !matches!(response.reason(), Some("NO_LEADER" | "NO_QUORUM")) {
                    return Ok(response);
                }
                last = Some(response);
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        };
        let response = tokio::time::timeout(CALL_BOUND, retrying).await;
        response.or_else(|elapsed| last.map(Ok).ok_or(elapsed))?
    }

    /// A POST of a JSON document.
    ///
    /// # Errors
    /// No response arrived.
    pub async fn post(&self, path: &str, body: &Value) -> Result<HttpResponse> {
        self.send(self.request("POST", path)?.json(body)).await
    }

    /// A GET.
    ///
    /// # Errors
    /// No response arrived.
    pub async fn get(&self, path: &str, query: &[(&str, &str)]) -> Result<HttpResponse> {
        self.send(self.request("GET", path)?.query(query)).await
    }

    /// Transfers the leadership. Retries while the leader finds no successor, which happens when
    /// the successor needs more than 300 ms to answer.
    ///
    /// # Errors
    /// The transfer failed in another way, or no successor was found.
    pub async fn transfer_leader(&self, request: &Value) -> Result<Value> {
        let response = wait::until("the leader has a successor", async || {
            let response = self.post("/v1/leader/transfer", request).await;
            if let Ok(refused) = &response {
                ensure!(
                    refused.reason() != Some("INVALID_ARGUMENT"),
                    "{}",
                    refused.text
                );
            }
            Ok(response)
        });
        response.await??.ok()
    }

    /// Opens a session, and returns its id.
    ///
    /// # Errors
    /// The call was refused, or no response arrived.
    pub async fn open(&self, holder: &str, ttl: &str) -> Result<String> {
        let body = json!({ "holder": holder, "ttl": ttl });
        let session = self.post("/v1/sessions", &body).await?.ok()?;
        Ok(text(&session, "session_id")?.to_owned())
    }

    /// Acquires a scope without waiting.
    ///
    /// # Errors
    /// No response arrived.
    pub async fn acquire(
        &self,
        scope: &str,
        session: &str,
        request_id: u64,
    ) -> Result<HttpResponse> {
        let body = json!({ "scope": scope, "session_id": session, "request_id": request_id });
        self.post("/v1/acquire", &body).await
    }

    /// Releases a grant.
    ///
    /// # Errors
    /// No response arrived.
    pub async fn release(&self, scope: &str, session: &str, epoch: u64) -> Result<HttpResponse> {
        let body = json!({ "scope": scope, "session_id": session, "epoch": epoch });
        self.post("/v1/release", &body).await
    }

    /// The state of a scope.
    ///
    /// # Errors
    /// The call was refused, or no response arrived.
    pub async fn scope(&self, scope: &str) -> Result<Value> {
        self.get("/v1/scope", &[("scope", scope)]).await?.ok()
    }

    /// Every held scope under a prefix, read in pages of `limit`.
    ///
    /// # Errors
    /// The call was refused, or no response arrived.
    pub async fn scopes(&self, prefix: &str, limit: u32) -> Result<Vec<Value>> {
        let limit = limit.to_string();
        let mut scopes = Vec::new();
        let mut page: Option<String> = None;
        loop {
            let mut query = vec![("prefix", prefix), ("limit", limit.as_str())];
            if let Some(page) = &page {
                query.push(("page", page));
            }
            let mut answer = self.get("/v1/scopes", &query).await?.ok()?;
            scopes.append(answer["scopes"].as_array_mut().context("no scopes")?);
            match answer["next_page"].as_str() {
                Some(next) => page = Some(next.to_owned()),
                None => return Ok(scopes),
            }
        }
    }

    /// The cluster as this node sees it.
    ///
    /// # Errors
    /// The call was refused, or no response arrived.
    pub async fn cluster(&self) -> Result<Value> {
        self.get("/v1/cluster", &[]).await?.ok()
    }
}

async fn send_once(request: RequestBuilder) -> Result<HttpResponse> {
    let response = request.send().await?;
    let status = response.status().as_u16();
    let header = response.headers().get("content-type");
    let content_type = header.map_or(Ok(""), |value| value.to_str())?.to_owned();
    let text = response.text().await?;
    let body = serde_json::from_str(&text).unwrap_or(Value::Null);
    Ok(HttpResponse {
        status,
        content_type,
        body,
        text,
    })
}
