//! Listing a session's grants and waits in the cluster, and reconciling the registry with them.
//!
//! Invariant: the expected grants are read before the first page is requested. A grant that is
//! acquired later may be missing from the pages, and would otherwise be considered lost.

use std::sync::Arc;

use epoch_core::{Reason, RequestId, SessionId};
use epoch_proto::v1;

use crate::client::Client;
use crate::error::Error;
use crate::loss::Loss;
use crate::session_state::holding::{Holding, Waiting};
use crate::session_state::session::SharedSession;
use crate::wire::{self, WireError};

/// The most rows a node returns in one page.
const PAGE_ROWS_MAX: u32 = 1_000;

/// Lists the session's grants, after a keepalive has shown that the client's digest of them differs
/// from the cluster's. A grant that the cluster does not list is marked as lost.
pub(super) async fn reconcile(client: Client, session: Arc<SharedSession>) {
    let expected = session.registry().keys();
    let listing = list_grants(&client, session.id());
    match session.unless_lost(listing).await {
        None => {}
        Some(Ok(listing)) => session.registry().reconcile(&expected, listing),
        Some(Err(error)) => {
            tracing::debug!(%error, "the session's grants were not listed; retrying later");
            session.registry().listing_failed();
            if error.reason() == Some(Reason::SessionExpired) {
                session.lose(Loss::Expired);
            }
        }
    }
}

pub(super) async fn list_grants(
    client: &Client,
    session: SessionId,
) -> Result<Vec<Holding>, Error> {
    let mut holdings = Vec::new();
    let reading = read_pages(client, session, |page| {
        for granted in page.grants {
            let acquired_with = Some(granted.request_id).filter(|id| *id > 0);
            holdings.push(Holding {
                scope: wire::parse(&granted.scope)?,
                epoch: wire::epoch(granted.epoch)?,
                request_id: acquired_with.map(RequestId::new).transpose()?,
                position: wire::position(granted.position)?,
                metadata: granted.metadata,
            });
        }
        // Stop at the first wait, because all grants are listed before the waits.
        Ok(page.waits.is_empty())
    });
    reading.await?;
    Ok(holdings)
}

pub(super) async fn list_waits(client: &Client, session: SessionId) -> Result<Vec<Waiting>, Error> {
    let mut waits = Vec::new();
    let reading = read_pages(client, session, |page| {
        for wait in page.waits {
            waits.push(Waiting {
                scope: wire::parse(&wait.scope)?,
                request_id: RequestId::new(wait.request_id)?,
                ahead: wait.ahead,
            });
        }
        Ok(true)
    });
    reading.await?;
    Ok(waits)
}

/// Passes a session's pages to `read`, which returns whether it wants another.
async fn read_pages(
    client: &Client,
    session: SessionId,
    mut read: impl FnMut(v1::SessionState) -> Result<bool, WireError>,
) -> Result<(), Error> {
    let mut page = None;
    loop {
        let request = v1::GetSessionRequest {
            session_id: session.to_string(),
            limit: PAGE_ROWS_MAX,
            page: page.clone(),
        };
        let mut state = client.get_session(request).await?;
        let next_page = state.next_page.take();
        let is_last = next_page.is_none() || (state.grants.is_empty() && state.waits.is_empty());
        let wants_more = read(state).map_err(|fault| Error::malformed("GetSession", fault))?;
        if is_last || !wants_more {
            return Ok(());
        }
        if next_page == page {
            return Err(Error::malformed("GetSession", WireError::SamePage));
        }
        page = next_page;
    }
}
