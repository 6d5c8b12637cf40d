//! What a trace says about a call.
//!
//! Architecture invariant: of a request, a span holds only the names that the access check sees. Of a
//! reply, it holds only the reason of a refusal. Session ids, tokens and certificates stay out, and so
//! do error messages, which may quote them.

use epoch_core::Principal;
use epoch_proto::http_status;
use epochd_node::monitoring::traces;
use futures::FutureExt as _;
use futures::future::Either;
use opentelemetry::KeyValue;
use opentelemetry::context::FutureExt as _;
use opentelemetry::trace::{SpanKind, Status, TraceContextExt as _, get_active_span};

use crate::auth::access::AccessTarget;
use crate::auth::needs::Rpc;
use crate::context::Api;
use crate::error::Result;

/// The longest target that a span records. An AcquireMany can name 32 KiB of scopes, and trace
/// collectors refuse large batches.
const TARGET_BYTES_MAX: usize = 512;

impl Api {
    /// Runs a call's handler in a span of its own.
    pub(crate) fn traced<T, F>(&self, rpc: Rpc, handler: F) -> impl Future<Output = Result<T>>
    where
        F: Future<Output = Result<T>>,
    {
        let Some(context) = self.node.traces.span(rpc.name, SpanKind::Server) else {
            return Either::Left(handler);
        };
        let handler = Box::pin(handler).with_context(context.clone());
        Either::Right(handler.inspect(move |reply| {
            let Err(error) = reply else { return };
            let span = context.span();
            let reason = error.reason.as_str();
            span.set_attribute(KeyValue::new("epochd.reason", reason));
            // Only server errors mark the span as failed. A refusal because the scope is held, or
            // because a wait has ended, is a normal answer.
            if matches!(http_status(error.reason), 500 | 503) {
                span.set_status(Status::error(reason));
            }
        }))
    }

    /// Runs a part of a call in a child span.
    pub(crate) fn step<F: Future>(
        &self,
        name: &'static str,
        work: F,
    ) -> impl Future<Output = F::Output> {
        traces::within(self.node.traces.span(name, SpanKind::Internal), work)
    }

    /// Adds the caller and the target to the call's span.
    pub(crate) fn describe_call(&self, caller: Option<&Principal>, target: AccessTarget<'_>) {
        if !self.node.traces.is_on() {
            return;
        }
        let mut target = target.to_string();
        target.truncate(target.floor_char_boundary(TARGET_BYTES_MAX));
        let target = (!target.is_empty()).then(|| KeyValue::new("epochd.target", target));
        let caller = caller.map(|who| KeyValue::new("epochd.principal", who.shared()));
        get_active_span(|span| span.set_attributes(caller.into_iter().chain(target)));
    }
}
