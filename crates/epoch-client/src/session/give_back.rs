//! Closing a session and releasing a grant in the cluster, or leaving both to the next step.
//!
//! Invariant: the client signals the loss locally before it sends the request. The cluster may
//! grant the scope to the next waiter before its answer arrives, and this holder must have been
//! signalled to stop by then.

use epoch_core::Reason;
use epoch_proto::v1;
use tokio::time::timeout;

use crate::client::Client;
use crate::error::Error;
use crate::loss::{GrantLoss, Loss};
use crate::session_state::grant::GrantKey;
use crate::session_state::session::SharedSession;

/// Ends the session locally, then in the cluster.
pub(super) async fn close(client: &Client, session: &SharedSession) -> Result<bool, Error> {
    session.lose(Loss::Closed);
    let request = v1::CloseRequest {
        session_id: session.id().to_string(),
    };
    let closed = client.close(request).await?.closed;
    session.close_confirmed();
    Ok(closed)
}

/// Sends a step's last keepalive, so that the whole TTL is left for the pause before the next step.
/// It waits only as long as for one node, because the regular keepalives have left most of the TTL.
pub(super) async fn renew_last(client: &Client, session: &SharedSession) {
    let wait = client.transport().options.attempt_timeout;
    match timeout(wait, client.renew(session.id())).await {
        Ok(Ok(_lease)) => {}
        Ok(Err(error)) if error.reason() == Some(Reason::SessionExpired) => {
            session.lose(Loss::Expired);
        }
        Ok(Err(error)) => tracing::debug!(%error, "a step's last keepalive has failed"),
        Err(_elapsed) => tracing::debug!("a step's last keepalive got no answer"),
    }
}

/// Releases a grant in the cluster, after this process has given it up. If this process has
/// meanwhile acquired or adopted the same grant again, that new handle is marked as lost too.
pub(super) async fn release(
    client: &Client,
    session: &SharedSession,
    key: &GrantKey,
) -> Result<bool, Error> {
    let request = v1::ReleaseRequest {
        scope: key.scope.as_str().to_owned(),
        epoch: key.epoch.get(),
        session_id: session.id().to_string(),
    };
    let response = client.release(request).await;
    let response = response.inspect_err(|error| session.call_failed(key, error))?;
    session.registry().end(key, GrantLoss::Released);
    Ok(response.released)
}
