//! Calls to epochd through `epoch-client`, with its default options.

use anyhow::Result;
use epoch_client::{Client, Endpoint, Options};

use super::connection::{Session, held};
use crate::system::{Caller, Held, RetryingClient};

/// A session on a [`Client`] that other callers may share.
pub(crate) struct LibraryCaller {
    pub(super) client: Client,
    pub(super) session: Session,
}

impl Caller for LibraryCaller {
    async fn acquire(&mut self, scope: String) -> Result<Held> {
        held(self.client.acquire(self.session.request(scope)).await?)
    }
}

impl RetryingClient for Client {
    type Session = Session;

    fn connect(addresses: &[String]) -> Result<Self> {
        let endpoints = addresses.iter().map(|address| address.parse());
        let endpoints: Vec<Endpoint> = endpoints.collect::<Result<_, _>>()?;
        Ok(Self::connect(endpoints, Options::default())?)
    }

    async fn acquire(&self, session: &Session, scope: String) -> Result<()> {
        held(Self::acquire(self, session.request(scope)).await?).map(drop)
    }
}
