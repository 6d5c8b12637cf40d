//! Sending spans to a collector.
//!
//! Calls only put their spans into the SDK's bounded queue, which drops what does not fit. The SDK's
//! thread takes them out and calls [`Exporter::export`].

use std::future::ready;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use epochd_net::addresses::{AddressError, dialable};
use metrics::Counter;
use opentelemetry_otlp::WithExportConfig as _;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::{OTelSdkError, OTelSdkResult};
use opentelemetry_sdk::trace::{SpanData, SpanExporter};
use tokio::runtime::Runtime;

/// How long one batch may take, with connecting and retries.
const EXPORT_WITHIN: Duration = Duration::from_secs(10);

/// The `host:port` of an OpenTelemetry collector's gRPC receiver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Collector(String);

/// Why a text is no collector's address.
#[derive(Debug, thiserror::Error)]
pub enum CollectorError {
    /// The address begins with `https://`.
    #[error(
        "{0:?} needs TLS, and traces are sent in plaintext: run a collector on this \
         host, and let that one forward them"
    )]
    NeedsTls(String),
    /// The address is not `host:port`.
    #[error(transparent)]
    Address(#[from] AddressError),
}

impl Collector {
    /// Parses `host:port`. Also accepts `http://host:port`, the form that other programs' settings
    /// use.
    pub fn parse(text: &str) -> Result<Self, CollectorError> {
        let text = text.trim();
        if text.starts_with("https://") {
            return Err(CollectorError::NeedsTls(text.to_owned()));
        }
        let address = text.trim_prefix("http://");
        Ok(Self(dialable(address.trim_end_matches('/'))?))
    }
}

/// The OTLP exporter, on a runtime of its own. On the node's runtime, an export that outlived the
/// node's stop would panic, and turn a clean exit into a failure.
#[derive(Debug)]
pub(super) struct Exporter {
    otlp: opentelemetry_otlp::SpanExporter,
    runtime: Runtime,
    collector: Collector,
    failed_spans: Counter,
    is_failing: AtomicBool,
}

impl Exporter {
    pub(super) fn new(collector: Collector, failed_spans: Counter) -> anyhow::Result<Self> {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build()?;
        let otlp = {
            let _entered = runtime.enter();
            let otlp = opentelemetry_otlp::SpanExporter::builder().with_tonic();
            let otlp = otlp.with_endpoint(format!("http://{}", collector.0));
            let hint = "traces cannot be set up: check the OTEL_EXPORTER_OTLP_* variables";
            otlp.build().context(hint)?
        };
        Ok(Self {
            otlp,
            runtime,
            collector,
            failed_spans,
            is_failing: AtomicBool::new(false),
        })
    }

    /// Logs only the first failure, and the recovery.
    fn log_change(&self, result: &OTelSdkResult) {
        let collector = &self.collector.0;
        match (
            self.is_failing.swap(result.is_err(), Ordering::Relaxed),
            result,
        ) {
            (false, Err(error)) => tracing::warn!(
                collector,
                %error,
                "traces are dropped: check that an OTLP/gRPC receiver listens there"
            ),
            (true, Ok(())) => tracing::info!(collector, "traces are delivered again"),
            (false, Ok(())) | (true, Err(_)) => {}
        }
    }
}

impl SpanExporter for Exporter {
    /// Sends one batch. This blocks the SDK's thread, which has no other work.
    fn export(&self, batch: Vec<SpanData>) -> impl Future<Output = OTelSdkResult> + Send {
        let spans = batch.len() as u64;
        let sending = async { tokio::time::timeout(EXPORT_WITHIN, self.otlp.export(batch)).await };
        let result = self.runtime.block_on(sending);
        let result = result.unwrap_or(Err(OTelSdkError::Timeout(EXPORT_WITHIN)));
        if result.is_err() {
            self.failed_spans.increment(spans);
        }
        self.log_change(&result);
        ready(result)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.otlp.set_resource(resource);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_collector_is_an_address_or_a_plaintext_url() {
        for text in ["otel:4317", " http://otel:4317/\r\n"] {
            assert_eq!(Collector::parse(text).unwrap().0, "otel:4317");
        }
        let refused = |text| Collector::parse(text).unwrap_err().to_string();
        assert!(refused("https://otel:4317").contains("needs TLS"));
        for text in ["otel", "http://otel:4318/v1/traces", "a:b@otel:4317"] {
            refused(text);
        }
    }
}
