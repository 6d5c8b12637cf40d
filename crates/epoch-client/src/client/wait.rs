//! A long wait as a series of calls, because proxies end a silent call: HAProxy after 50 s, and
//! nginx after 60 s.

use std::time::Duration;

use epoch_proto::v1::epoch_service_client::EpochServiceClient;
use epoch_proto::{duration, v1};
use tokio::time::{Instant, timeout};
use tonic::{Extensions, Request, Response, Status};

use crate::transport::channel::Channel;

/// How long one call waits. The next call has the same request id, so it keeps the place in the
/// queue.
const CALL_MAX: Duration = Duration::from_secs(40);

/// One try of an acquire, on one node.
pub(super) async fn acquire(
    channel: Channel,
    request: Request<v1::AcquireRequest>,
) -> Result<Response<v1::Grant>, Status> {
    let wait_ms = request.get_ref().wait.as_ref().and_then(duration::to_ms);
    let wait = Duration::from_millis(wait_ms.unwrap_or(0));
    let mut service = EpochServiceClient::new(channel);
    if wait <= CALL_MAX {
        return service.acquire(request).await;
    }
    let (metadata, _, mut message) = request.into_parts();
    let wait_end = Instant::now() + wait;
    loop {
        let call = Request::from_parts(metadata.clone(), Extensions::new(), message.clone());
        if let Ok(answer) = timeout(CALL_MAX, service.acquire(call)).await {
            return answer;
        }
        let left = wait_end.saturating_duration_since(Instant::now());
        // Wait at least 1 ms: a call without a wait would cancel the queued wait.
        message.wait = Some(duration::from_ms(duration::ceil_ms(left).max(1)));
    }
}
