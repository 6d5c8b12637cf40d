//! Refreshing certificates, on demand and before they expire.
//!
//! Invariant: a live grant with a readable certificate has a refresh scheduled or in flight, also
//! after one has failed. A grant can outlast its certificate, and resources would then refuse the
//! rightful holder.

use std::sync::Arc;

use crate::client::Client;
use crate::error::Error;
use crate::session_state::certificate::CurrentCertificate;
use crate::session_state::grant::SharedGrant;
use crate::session_state::session::SharedSession;

/// Gets a fresh certificate for a grant, and schedules the next refresh.
pub(super) async fn certify(
    client: &Client,
    session: &SharedSession,
    grant: &SharedGrant,
) -> Result<Arc<str>, Error> {
    let requested_ms = session.clock.now_ms();
    let response = client
        .certify(grant.certify_request(session.id().to_string()))
        .await;
    let response = response.inspect_err(|error| session.call_failed(&grant.key(), error))?;
    let token: Arc<str> = response.certificate.into();
    grant.update_certificate(CurrentCertificate {
        token: Arc::clone(&token),
        requested_ms,
    });
    schedule(session, grant);
    Ok(token)
}

/// Schedules the refresh of a grant's certificate, if its lifetime can be read.
pub(super) fn schedule(session: &SharedSession, grant: &SharedGrant) {
    if let Some(lifetime) = grant.certificate_lifetime() {
        schedule_at(session, grant, lifetime.refresh_ms(grant.epoch().get()));
    }
}

fn schedule_at(session: &SharedSession, grant: &SharedGrant, at_ms: u64) {
    // Keep this a separate statement, so that the registry is unlocked before the task wakes.
    let is_earliest = session.registry().schedule_refresh(&grant.key(), at_ms);
    if is_earliest {
        session.keepalives.wake(session.key);
        session.hurry_for(at_ms);
    }
}

/// Refreshes the due certificates one at a time, because a session may have very many.
pub(super) async fn refresh(
    client: Client,
    session: Arc<SharedSession>,
    due: Vec<Arc<SharedGrant>>,
) {
    for grant in due {
        let refresh = certify(&client, &session, &grant);
        let Some(refreshed) = session.unless_lost(refresh).await else {
            return;
        };
        if let Err(error) = refreshed
            && !grant.is_lost()
            && let Some(lifetime) = grant.certificate_lifetime()
        {
            tracing::debug!(%error, "a certificate was not refreshed; retrying later");
            schedule_at(&session, &grant, lifetime.retry_ms(session.clock.now_ms()));
        }
    }
}
