//! Timing calls, for the histogram `epochd_rpc_seconds`.

use std::any::Any;

use epoch_proto::v1;
use futures::FutureExt as _;

use crate::auth::needs::Rpc;
use crate::context::Api;

/// The metric series for acquires that may wait in a queue. They are kept apart, because their long
/// times would hide those of other acquires.
pub(crate) const WAITING_ACQUIRE: &str = "EpochService.Acquire/wait";

/// Returns the metric series in which a request is timed.
pub(crate) fn series(rpc: Rpc, request: &impl Any) -> &'static str {
    let acquire = (request as &dyn Any).downcast_ref::<v1::AcquireRequest>();
    match acquire.and_then(|acquire| acquire.wait) {
        Some(wait) if (wait.seconds, wait.nanos) != (0, 0) => WAITING_ACQUIRE,
        _ => rpc.name,
    }
}

impl Api {
    /// Times a handler until it ends or is dropped.
    pub(crate) fn timed<F: Future>(
        &self,
        series: &str,
        handler: F,
    ) -> impl Future<Output = F::Output> {
        let timer = self.node.metrics.time_call(series);
        handler.inspect(move |_| drop(timer))
    }
}
