//! The series of the histogram `epochd_rpc_seconds`.

use std::any::Any;

use epoch_proto::v1;

use crate::auth::needs::Rpc;

/// The metric series for acquires that may wait in a queue. Such acquires are timed separately, because
/// their long waits would hide the latency of other acquires.
pub(crate) const WAITING_ACQUIRE: &str = "EpochService.Acquire/wait";

/// Returns the metric series in which a request is timed.
pub(crate) fn series(rpc: Rpc, request: &dyn Any) -> &'static str {
    let acquire = request.downcast_ref::<v1::AcquireRequest>();
    match acquire.and_then(|acquire| acquire.wait) {
        Some(wait) if (wait.seconds, wait.nanos) != (0, 0) => WAITING_ACQUIRE,
        _ => rpc.name,
    }
}
