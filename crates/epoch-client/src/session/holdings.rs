//! A session's grants and waits as the cluster lists them, and reconciling the registry with them.

use std::sync::Arc;

use epoch_core::{Epoch, Position, Reason, RequestId, Scope, SessionId};
use epoch_proto::v1;

use super::Session;
use super::shared::SharedSession;
use crate::client::Client;
use crate::error::Error;
use crate::loss::Loss;
use crate::wire;

/// The most rows a node returns in one page.
const PAGE_ROWS_MAX: u32 = 1_000;

/// A grant of a session, as the cluster lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Holding {
    /// The scope.
    pub scope: Scope,
    /// The grant's epoch.
    pub epoch: Epoch,
    /// The request id of its acquire; `None` if it was transferred to the session.
    pub request_id: Option<RequestId>,
    /// The grant's position in the log.
    pub position: Position,
    /// The text that others see with it.
    pub metadata: String,
}

/// A wait of a session in a scope's queue, as the cluster lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Waiting {
    /// The scope.
    pub scope: Scope,
    /// The request id of its acquire.
    pub request_id: RequestId,
    /// How many waits are ahead of it; 0 means that it is next.
    pub ahead: u32,
}

impl Session {
    /// The session's grants, read from the cluster. Each page is read at its own time, but a grant
    /// that is held throughout is included.
    ///
    /// # Errors
    /// [`crate::ErrorKind::SessionLost`] once the session is lost.
    pub async fn grants(&self) -> Result<Vec<Holding>, Error> {
        self.check_not_lost()?;
        self.until_lost(list_grants(self.client(), self.id())).await
    }

    /// The session's waits by request id, each with its place in its queue. Waits are listed after
    /// grants, so this costs one page for every 1,000 grants.
    ///
    /// # Errors
    /// [`crate::ErrorKind::SessionLost`] once the session is lost.
    pub async fn waits(&self) -> Result<Vec<Waiting>, Error> {
        self.check_not_lost()?;
        let mut waits = Vec::new();
        let reading = read_pages(self.client(), self.id(), |page| {
            for wait in page.waits {
                waits.push(Waiting {
                    scope: wire::parse(&wait.scope)?,
                    request_id: request_id(wait.request_id)?,
                    ahead: wait.ahead,
                });
            }
            Ok(true)
        });
        self.until_lost(reading).await?;
        Ok(waits)
    }
}

/// Lists the session's grants after a keepalive found a different digest. A grant that the cluster
/// does not list is lost.
pub(super) async fn reconcile(client: Client, session: Arc<SharedSession>) {
    let expected = session.registry().keys();
    let listing = list_grants(&client, session.id);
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

async fn list_grants(client: &Client, session: SessionId) -> Result<Vec<Holding>, Error> {
    let mut holdings = Vec::new();
    let reading = read_pages(client, session, |page| {
        for granted in page.grants {
            let acquired_with = Some(granted.request_id).filter(|id| *id > 0);
            holdings.push(Holding {
                scope: wire::parse(&granted.scope)?,
                epoch: wire::epoch(granted.epoch)?,
                request_id: acquired_with.map(request_id).transpose()?,
                position: wire::position(granted.position)?,
                metadata: granted.metadata,
            });
        }
        // No grants follow the first wait.
        Ok(page.waits.is_empty())
    });
    reading.await?;
    Ok(holdings)
}

/// Passes a session's pages to `read`, which returns whether it wants another.
async fn read_pages(
    client: &Client,
    session: SessionId,
    mut read: impl FnMut(v1::SessionState) -> Result<bool, String>,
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
            return Err(Error::malformed(
                "GetSession",
                "its next page is the same one",
            ));
        }
        page = next_page;
    }
}

fn request_id(id: u64) -> Result<RequestId, String> {
    RequestId::new(id).map_err(|error| error.to_string())
}
