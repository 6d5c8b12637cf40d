//! The kinds of clients that wait for a scope. Each client releases the scope as soon as it is
//! granted.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use epoch_client::Client;
use epoch_core::Reason;
use epoch_proto::reason_of;
use epoch_proto::v1::AcquireRequest;
use epoch_proto::v1::epoch_service_client::EpochServiceClient;
use epoch_tests::command_line::{captured, epochctl};
use epoch_tests::json_client::JsonClient;
use reqwest::header::HeaderMap;
use serde_json::{Value, json};
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};

use super::servers::Front;

pub(super) const WAIT: Duration = Duration::from_secs(3_600);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

#[derive(Debug, Clone)]
pub(super) struct Waiter {
    pub(super) front: Front,
    pub(super) direct: JsonClient,
    pub(super) scope: String,
    pub(super) holder: String,
    pub(super) ttl: Duration,
}

/// A client without a time-out of its own.
pub(super) fn http_client(headers: HeaderMap) -> Result<reqwest::Client> {
    let builder = reqwest::Client::builder().tls_certs_only([]).no_proxy();
    Ok(builder.default_headers(headers).build()?)
}

pub(super) fn channel(front: &Front) -> Result<Channel> {
    Ok(Endpoint::from_shared(format!("http://{}", front.grpc))?.connect_lazy())
}

impl Waiter {
    pub(super) async fn library(self, client: Client) -> Result<()> {
        let session = client.open_session(&self.holder.parse()?, self.ttl).await?;
        let acquire = session.request(&self.scope.parse()?).wait(WAIT);
        acquire.send().await?.release().await?;
        Ok(())
    }

    pub(super) async fn command_line(self) -> Result<()> {
        let (scope, holder, ttl) = (&self.scope, &self.holder, self.ttl.as_secs());
        let line = format!("run {scope} --holder {holder} --ttl {ttl}s --wait 1h -- true");
        let mut command = epochctl(&self.front.grpc, line.split(' '))?;
        let ran = captured(command.kill_on_drop(true)).output().await?;
        ensure!(ran.status.success(), "{ran:?}");
        Ok(())
    }

    /// Waits through a generated stub, which retries only after an election and after HAProxy's
    /// 504.
    pub(super) async fn grpc(self) -> Result<()> {
        let session = self.direct.open(&self.holder, "1h").await?;
        let request = AcquireRequest {
            scope: self.scope.clone(),
            session_id: session.clone(),
            request_id: 1,
            wait: WAIT.try_into().ok(),
            ..AcquireRequest::default()
        };
        let mut stub = EpochServiceClient::new(channel(&self.front)?);
        let epoch = loop {
            let status = match stub.acquire(request.clone()).await {
                Ok(grant) => break grant.into_inner().epoch,
                Err(status) => status,
            };
            // Two errors are expected: HAProxy in HTTP mode cuts the call short, and a busy machine
            // can cause an election.
            let is_cut = self.front.name == "haproxy-http" && status.message().contains("504");
            let is_election = matches!(
                reason_of(&status),
                Some(Reason::NoLeader | Reason::NoQuorum)
            );
            ensure!(is_election || is_cut, "{status:?}");
            tokio::time::sleep(RETRY_PAUSE).await;
        };
        self.release(&session, epoch).await
    }

    pub(super) async fn json(self) -> Result<()> {
        let end = Instant::now() + WAIT;
        let left = || end.saturating_duration_since(Instant::now());
        let (status, grant, _) = self.json_calls(HeaderMap::new(), left).await?;
        ensure!(status == 200, "{grant}");
        let session = grant["session_id"].as_str().context("no session")?;
        let epoch = grant["epoch"].as_u64().context("no epoch")?;
        self.release(session, epoch).await
    }

    /// Retries as the manual says. Returns the final status and body, and how often a node has ended
    /// the call.
    pub(super) async fn json_calls(
        &self,
        headers: HeaderMap,
        wait: impl Fn() -> Duration,
    ) -> Result<(u16, Value, usize)> {
        let session = self.direct.open(&self.holder, "1h").await?;
        let (http, mut ended) = (http_client(headers)?, 0);
        loop {
            let wait = format!("{}ms", wait().as_millis().max(1));
            let body = json!({ "scope": self.scope, "session_id": session, "request_id": 1, "wait": wait });
            let call = http.post(format!("http://{}/v1/acquire", self.front.json));
            if let Ok(response) = call.json(&body).send().await {
                let status = response.status().as_u16();
                let body: Value = response.json().await.unwrap_or_default();
                if status != 503 && (status < 500 || body["reason"].is_string()) {
                    return Ok((status, body, ended));
                }
                ended += usize::from(body["detail"].is_string() && body["reason"].is_null());
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn release(&self, session: &str, epoch: u64) -> Result<()> {
        let released = self.direct.release(&self.scope, session, epoch).await?;
        released.ok().map(drop)
    }
}
