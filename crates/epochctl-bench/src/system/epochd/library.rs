//! Calls to epochd through `epoch-client`, with its default options.

use anyhow::Result;
use epoch_client::{Client, Endpoint, Options};

use super::{Epochd, Session, held, released};
use crate::system::{Caller, Cluster, Held, RetryingClient, System as _};

/// A session on a [`Client`] that other callers may share.
pub(crate) struct LibraryCaller {
    client: Client,
    session: Session,
}

impl LibraryCaller {
    /// Returns one caller for each session. The callers share a set of new library clients that
    /// connect to the leader. `clients` is the size of that set.
    pub(crate) fn sharing(
        cluster: &Cluster<Epochd>,
        clients: usize,
        sessions: Vec<Session>,
    ) -> Result<Vec<Self>> {
        let leader = [cluster.nodes.address(cluster.leader)?];
        let clients = (0..clients).map(|_| RetryingClient::connect(&leader));
        let clients: Vec<Client> = clients.collect::<Result<_>>()?;
        let pairs = clients.into_iter().cycle().zip(sessions);
        Ok(pairs
            .map(|(client, session)| Self { client, session })
            .collect())
    }
}

impl Caller for LibraryCaller {
    async fn acquire(&mut self, scope: String) -> Result<Held> {
        held(self.client.acquire(self.session.request(scope)).await?)
    }

    async fn release(&mut self, held: Held) -> Result<()> {
        released(self.client.release(self.session.release(held)?).await?)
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
