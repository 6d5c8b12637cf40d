//! OpenTelemetry traces. Each node has its own exporter: `epochd dev` runs three in one process.
//!
//! Spans are made here and in `epochd-api`, not derived from log lines, so that no log line's
//! fields can reach a collector. Without a collector, each function here costs one branch.

mod exporter;

use std::time::Duration;

use axum::http::HeaderMap;
use futures::future::Either;
use opentelemetry::context::FutureExt as _;
use opentelemetry::propagation::{Extractor, Injector, TextMapPropagator as _};
use opentelemetry::trace::{SpanKind, TraceContextExt as _, Tracer as _, TracerProvider as _};
use opentelemetry::{Context, KeyValue};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{SdkTracer, SdkTracerProvider};
use tonic::metadata::MetadataMap;

use self::exporter::Exporter;
pub use self::exporter::{Collector, CollectorError};
use super::metrics::Metrics;
use crate::bootstrap::BootstrapFile;

/// How long a stopping node spends on sending its last spans.
const FLUSH_WITHIN: Duration = Duration::from_secs(1);
/// The only trace header that is read or passed on. `tracestate` is ignored, because it is
/// untrusted text of any length.
const PARENT_HEADER: &str = "traceparent";

/// A node's source of spans; `None` while traces are off.
#[derive(Debug)]
pub struct Traces(Option<(SdkTracerProvider, SdkTracer)>);

impl Traces {
    /// Starts exporting spans. Does not wait for the collector, which may be down.
    pub(crate) async fn start(
        collector: Option<&Collector>,
        bootstrap: &BootstrapFile,
        metrics: &Metrics,
    ) -> anyhow::Result<Self> {
        let Some(collector) = collector.cloned() else {
            return Ok(Self(None));
        };
        let resource = Resource::builder().with_service_name("epochd");
        let resource = resource.with_attributes([
            KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
            KeyValue::new("service.instance.id", bootstrap.node.to_string()),
            KeyValue::new("epochd.cluster", bootstrap.cluster_id.to_string()),
        ]);
        let failed = metrics.spans_failed.clone();
        // The exporter owns a runtime, which async code must not drop.
        let provider = tokio::task::spawn_blocking(move || {
            let builder = SdkTracerProvider::builder().with_resource(resource.build());
            let exporter = Exporter::new(collector, failed)?;
            anyhow::Ok(builder.with_batch_exporter(exporter).build())
        });
        let provider = provider.await??;
        let tracer = provider.tracer("epochd");
        Ok(Self(Some((provider, tracer))))
    }

    /// Whether there is a collector.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// The caller's span, from a request's W3C header.
    #[inline]
    pub fn parent(&self, headers: &HeaderMap) -> Option<Context> {
        let header = self.is_on().then(|| headers.get(PARENT_HEADER))??;
        self.parent_named(header.to_str().ok()?)
    }

    /// Returns the caller's span, from the value of a `traceparent` header.
    #[inline]
    pub fn parent_named(&self, traceparent: &str) -> Option<Context> {
        self.is_on()
            .then(|| TraceContextPropagator::new().extract(&Incoming(traceparent)))
    }

    /// Names the current span as the parent in a request to another node.
    #[inline]
    pub fn propagate(&self, metadata: &mut MetadataMap) {
        if self.is_on() {
            TraceContextPropagator::new().inject(&mut Outgoing(metadata));
        }
    }

    /// Starts a child of the current span. It ends when the last clone of the context is dropped.
    #[inline]
    pub fn span(&self, name: &'static str, kind: SpanKind) -> Option<Context> {
        let (_, tracer) = self.0.as_ref()?;
        let span = tracer.span_builder(name).with_kind(kind).start(tracer);
        Some(Context::current_with_span(span))
    }

    /// Sends the remaining spans, if the collector accepts them within a short time.
    pub async fn stop(&self) {
        if let Some((provider, _)) = self.0.clone() {
            let flush = move || provider.shutdown_with_timeout(FLUSH_WITHIN);
            // The exporter logs its own failures.
            drop(tokio::task::spawn_blocking(flush).await);
        }
    }
}

/// Runs a future with `span` as the current span, or unchanged if there is none.
pub fn within<F: Future>(span: Option<Context>, work: F) -> impl Future<Output = F::Output> {
    match span {
        None => Either::Left(work),
        Some(span) => Either::Right(work.with_context(span)),
    }
}

struct Incoming<'a>(&'a str);

impl Extractor for Incoming<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        (key == PARENT_HEADER).then_some(self.0)
    }

    fn keys(&self) -> Vec<&str> {
        vec![PARENT_HEADER]
    }
}

struct Outgoing<'a>(&'a mut MetadataMap);

impl Injector for Outgoing<'_> {
    fn set(&mut self, key: &str, value: String) {
        if key == PARENT_HEADER
            && let Ok(value) = value.parse()
        {
            self.0.insert(PARENT_HEADER, value);
        }
    }
}
