//! This file tests OTLP traces, as a collector receives them.

use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::cluster::{Cluster, text};
use epoch_tests::{eventually, raw_batch, token_hash, wait};
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::trace::v1::Span;
use parking_lot::Mutex;
use serde_json::json;
use tokio::net::TcpListener;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response};

const PARENT: &str = "00-abababababababababababababababab-cdcdcdcdcdcdcdcd-01";
const PARENT_SPAN: [u8; 8] = [0xcd; 8];

/// A trace collector that keeps every span that it receives.
#[derive(Debug, Clone, Default)]
struct Collector(Arc<Mutex<ExportTraceServiceRequest>>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> tonic::Result<Response<ExportTraceServiceResponse>> {
        let mut all = self.0.lock();
        all.resource_spans
            .extend(request.into_inner().resource_spans);
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

impl Collector {
    fn serve(listener: TcpListener) -> Self {
        let collector = Self::default();
        let service = TraceServiceServer::new(collector.clone());
        let server = tonic::transport::Server::builder();
        tokio::spawn(server.serve_with_incoming(service, TcpIncoming::from(listener)));
        collector
    }

    fn received(&self) -> ExportTraceServiceRequest {
        let all = self.0.lock();
        all.clone()
    }

    fn spans(&self) -> impl Iterator<Item = Span> {
        let of_nodes = self.received().resource_spans.into_iter();
        let scopes = of_nodes.flat_map(|it| it.scope_spans);
        scopes.flat_map(|it| it.spans)
    }

    fn child_of(&self, parent: &[u8], name: &str) -> Result<Span> {
        let mut children = self.spans().filter(|span| span.parent_span_id == parent);
        let found = children.find(|span| span.name == name);
        found.with_context(|| format!("no span {name}"))
    }
}

/// Makes the nodes send their spans to `listener`, with a short batching delay.
fn trace_to(cluster: &mut Cluster, listener: &TcpListener) -> Result<()> {
    let address = listener.local_addr()?.to_string();
    for id in cluster.ids() {
        cluster.set_environment(id, "EPOCHD_OTLP_ENDPOINT", &address)?;
        cluster.set_environment(id, "OTEL_BSP_SCHEDULE_DELAY", "50")?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_forwarded_acquire_joins_its_callers_trace_and_no_span_holds_a_secret() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let mut cluster = Cluster::init_as(&["--operator", "ops"])?;
    trace_to(&mut cluster, &listener)?;
    let collector = Collector::serve(listener);
    let token = std::fs::read_to_string(cluster.path().join("operator.token"))?;
    let token = token.trim();
    cluster.call_as(token);
    cluster.start_all().await?;
    let [_, follower, _] = cluster.roles().await?;
    let client = cluster.client(follower)?;
    let permission = json!({"principal": "ops", "prefix": "a/", "verbs": ["acquire"]});
    let granted = client.post("/v1/permissions/grant", &permission).await?;
    granted.ok()?;

    let session = client.open("ops/1", "1h").await?;
    let acquire = json!({"scope": "a/traced", "session_id": session, "request_id": 1});
    let request = client.request("POST", "/v1/acquire")?.json(&acquire);
    let grant = client.send(request.header("traceparent", PARENT)).await?;
    let grant = grant.ok()?;
    let refused = client.acquire("a/traced", &session, 2).await?;
    refused.is_problem(409, "ALREADY_HELD")?;
    let mut batched = raw_batch::call(&crate::batches::acquire("a/batched", &session, 3));
    batched.traceparent = format!("00-{}-{}-01", "07".repeat(16), "09".repeat(8));
    raw_batch::send(client.url(), Some(token), &[batched]).await?;
    eventually!(collector.spans().any(|span| span.parent_span_id == [9; 8]));
    let path = format!("/v1/sessions/{session}");
    client.raw("DELETE", &path, "").await?.ok()?;

    let on_leader = wait::until("the trace is complete", async || {
        let on_follower = collector.child_of(&PARENT_SPAN, "EpochService.Acquire")?;
        let on_leader = collector.child_of(&on_follower.span_id, "EpochService.Acquire")?;
        collector.child_of(&on_leader.span_id, "commit")?;
        Ok(format!("{:?}", on_leader.attributes))
    })
    .await?;
    let names_both = on_leader.contains("\"a/traced\"") && on_leader.contains("\"ops\"");
    ensure!(names_both, "{on_leader}");
    let is_close = |span: &Span| span.name == "SessionService.Close";
    eventually!(collector.spans().filter(is_close).count() >= 2);
    let all = format!("{:?}", collector.received());
    ensure!(all.contains("ALREADY_HELD"), "{all}");
    let signature = text(&grant, "certificate")?.rsplit('.').next();
    for secret in [&session, token, &token_hash(token), signature.unwrap_or("")] {
        ensure!(!all.contains(secret), "{secret} is in {all}");
    }
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_collector_that_hangs_or_is_gone_fails_no_call_and_no_stop() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let mut cluster = Cluster::init_nodes(1, &[])?;
    trace_to(&mut cluster, &listener)?;
    cluster.set_environment(1, "OTEL_BSP_MAX_QUEUE_SIZE", "8")?;
    cluster.start_all().await?;
    let client = cluster.client(1)?.clone();
    let session = client.open("worker", "1h").await?;
    let _never_answered = wait::bounded("the node connects", listener.accept()).await??;
    // Produce far more spans than the queue holds.
    for id in 1..=50 {
        let grant = client.acquire(&format!("a/{id}"), &session, id).await?;
        grant.ok()?;
    }
    ensure!(cluster.terminate(1).await?.success());

    // At first, the collector closes each connection at once.
    let (recover, recovered) = tokio::sync::oneshot::channel::<()>();
    tokio::spawn(async move {
        let closing = async { while listener.accept().await.is_ok() {} };
        tokio::select! { () = closing => {}, _ = recovered => {} }
        Collector::serve(listener)
    });
    cluster.start_all().await?;
    client.acquire("b", &session, 51).await?.ok()?;
    eventually!(cluster.metric(1, "epochd_trace_spans_failed_total").await? > 0);
    eventually!(!cluster.log_line(1, "traces are dropped")?.is_null());
    drop(recover);
    wait::until("the node reports the recovery", async || {
        client.scope("b").await?;
        ensure!(cluster.log_count(1, "traces are delivered again")? == 1);
        Ok(())
    })
    .await?;
    cluster.unharmed()
}
