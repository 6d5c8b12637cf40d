//! Makes calls over plain JSON or gRPC, and retries each call at one node after another until the
//! answer is definite.
//!
//! Unlike `epoch-client`, a caller ignores leader hints, so followers forward most of its calls.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use epoch_lab::CallSpan;
use epoch_proto::reason_of;
use epoch_proto::v1::epoch_service_client::EpochServiceClient;
use epoch_proto::v1::{AcquireRequest, ReleaseRequest};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use crate::caller::channels;
use crate::clock::boot_ns;
use crate::cluster::{Cluster, text};
use crate::json_client::JsonClient;

/// The longest that all tries of one call may take together.
const CALL_BOUND: Duration = Duration::from_secs(30);
/// The pause between tries, long enough not to flood a cluster that has no leader.
const RETRY_PAUSE: Duration = Duration::from_millis(25);
/// The refusals that are retried, because they are temporary or leave the outcome unknown.
const RETRIED: [&str; 4] = ["NO_LEADER", "NO_QUORUM", "CLOCK_UNTRUSTED", "OVERLOADED"];

/// A definite answer: the result, or the reason of a refusal.
pub(super) type Definite<T> = Result<T, String>;

/// A client of all nodes.
#[derive(Debug)]
pub(super) struct FailoverCaller {
    /// The nodes' clients. The first in the list gets the next call.
    nodes: Mutex<Vec<(JsonClient, Channel)>>,
    /// Whether acquires and releases use gRPC.
    grpc: bool,
}

impl FailoverCaller {
    pub(super) fn new(cluster: &Cluster, grpc: bool) -> Result<Self> {
        let json = cluster
            .clients()
            .into_iter()
            .map(|node| node.without_retries());
        let nodes = Mutex::new(json.zip(channels(cluster)?).collect());
        Ok(Self { nodes, grpc })
    }

    /// Sends the next call to another node.
    pub(super) fn switch_node(&self) {
        self.nodes.lock().rotate_left(1);
    }

    /// A JSON call that must not be refused.
    pub(super) async fn post(&self, path: &str, body: &Value) -> Result<Value> {
        match self.retry(|node, _| json_try(node, path, body)).await?.0 {
            Ok(answer) => Ok(answer),
            Err(reason) => bail!("{path} was refused: {reason}"),
        }
    }

    /// Acquires without waiting. Returns the certificate, and the span of the try that was
    /// answered.
    pub(super) async fn acquire(
        &self,
        scope: &str,
        session: &str,
        request_id: u64,
    ) -> Result<(Definite<String>, CallSpan)> {
        if !self.grpc {
            let body = &json!({ "scope": scope, "session_id": session, "request_id": request_id });
            let call = self.retry(|node, _| json_try(node, "/v1/acquire", body));
            return match call.await? {
                (Ok(grant), span) => Ok((Ok(text(&grant, "certificate")?.to_owned()), span)),
                (Err(reason), span) => Ok((Err(reason), span)),
            };
        }
        let request = &AcquireRequest {
            scope: scope.to_owned(),
            session_id: session.to_owned(),
            request_id,
            ..AcquireRequest::default()
        };
        let call =
            self.retry(|_, mut node| async move { definite(node.acquire(request.clone()).await) });
        let (grant, span) = call.await?;
        Ok((grant.map(|grant| grant.certificate), span))
    }

    /// Releases a grant. Returns the reason of a refusal.
    pub(super) async fn release(&self, request: &ReleaseRequest) -> Result<Option<String>> {
        if !self.grpc {
            let scope = &request.scope;
            let session = &request.session_id;
            let body = &json!({ "scope": scope, "session_id": session, "epoch": request.epoch });
            let call = self.retry(|node, _| json_try(node, "/v1/release", body));
            return Ok(call.await?.0.err());
        }
        let call =
            self.retry(|_, mut node| async move { definite(node.release(request.clone()).await) });
        Ok(call.await?.0.err())
    }

    /// Repeats a try, at one node after another, until it has a definite answer.
    async fn retry<T, F: Future<Output = Option<Definite<T>>>>(
        &self,
        try_once: impl Fn(JsonClient, EpochServiceClient<Channel>) -> F,
    ) -> Result<(Definite<T>, CallSpan)> {
        let attempts = async {
            loop {
                let (json, channel) = self.nodes.lock()[0].clone();
                let sent_ns = boot_ns();
                if let Some(answer) = try_once(json, EpochServiceClient::new(channel)).await {
                    let returned_ns = boot_ns();
                    return (
                        answer,
                        CallSpan {
                            sent_ns,
                            returned_ns,
                        },
                    );
                }
                self.switch_node();
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        };
        let answered = tokio::time::timeout(CALL_BOUND, attempts).await;
        answered.context("no node gave a definite answer")
    }
}

async fn json_try(node: JsonClient, path: &str, body: &Value) -> Option<Definite<Value>> {
    let answer = node.post(path, body).await.ok()?;
    match answer.reason() {
        _ if answer.status == 200 => Some(Ok(answer.body)),
        Some(reason) => refused(reason),
        None => Some(Err(format!("status {} without a reason", answer.status))),
    }
}

fn definite<T>(answer: Result<Response<T>, Status>) -> Option<Definite<T>> {
    use Code::{Cancelled, DeadlineExceeded, Internal, Unavailable, Unknown};
    let status = match answer {
        Ok(answer) => return Some(Ok(answer.into_inner())),
        Err(status) => status,
    };
    match (reason_of(&status), status.code()) {
        (Some(reason), _) => refused(reason.as_str()),
        // A status without a reason does not come from epochd: the connection failed or timed out.
        (None, Unavailable | Unknown | Cancelled | DeadlineExceeded | Internal) => None,
        (None, _) => Some(Err(format!("{status}, without a reason"))),
    }
}

fn refused<T>(reason: &str) -> Option<Definite<T>> {
    (!RETRIED.contains(&reason)).then(|| Err(reason.to_owned()))
}
