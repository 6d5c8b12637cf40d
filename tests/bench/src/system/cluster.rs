//! A running cluster of any system: finding its leader, and connecting clients to it.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use epochctl_drill::launcher::wait;
use futures::{StreamExt as _, TryStreamExt as _};

use super::grpc::Channel;
use super::{Connection as _, NODES, RetryingClient as _, SessionOf, System};
use crate::load::{Gauges, Load, Window};
use crate::settings::Settings;

/// The clients share at most this many connections. More connections would cost the load generator
/// more system calls, and the generator shares the cores with the servers.
pub(crate) const CONNECTIONS_MAX: usize = 4;
const CONCURRENT_OPENS: usize = 256;
/// How long to wait for a node's status. A starting node may accept a connection long before it
/// answers.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// How many lines of a failed node's log the error includes.
const LOG_LINES: usize = 5;

/// Three running nodes.
pub(crate) struct Cluster<S> {
    pub(crate) nodes: S,
    /// The leader, as found by the last [`settle`](Self::settle).
    pub(crate) leader: u16,
}

impl<S: System> Cluster<S> {
    /// Starts a new cluster, and waits until all nodes serve.
    pub(crate) async fn start(settings: &Settings) -> Result<Self> {
        let mut nodes = S::create(settings)?;
        (0..NODES).try_for_each(|node| nodes.start(node))?;
        let mut cluster = Self { nodes, leader: 0 };
        cluster.settle().await?;
        Ok(cluster)
    }

    /// Waits until all nodes serve and one leads. Fails at once if a node has exited.
    pub(crate) async fn settle(&mut self) -> Result<()> {
        let leader = wait::until("all nodes serve", async || match self.check_running() {
            Ok(()) => self.find_leader().await.map(Ok),
            Err(exited) => Ok(Err(exited)),
        });
        self.leader = leader.await??;
        Ok(())
    }

    fn check_running(&mut self) -> Result<()> {
        for node in 0..NODES {
            if !self.nodes.is_running(node)? {
                let log = self.nodes.log(node)?;
                let skipped = log.lines().count().saturating_sub(LOG_LINES);
                let tail: Vec<_> = log.lines().skip(skipped).collect();
                bail!("a node has exited; its log ends: {}", tail.join(" "));
            }
        }
        Ok(())
    }

    async fn find_leader(&self) -> Result<u16> {
        let mut leaders = Vec::new();
        for node in 0..NODES {
            let leads = async { self.connection(node).await?.leads().await };
            if tokio::time::timeout(STATUS_TIMEOUT, leads).await?? {
                leaders.push(node);
            }
        }
        match leaders[..] {
            [leader] => Ok(leader),
            _ => bail!("{} nodes lead", leaders.len()),
        }
    }

    /// The leader, then the followers.
    pub(crate) fn roles(&self) -> [u16; 3] {
        [0, 1, 2].map(|step| (self.leader + step) % NODES)
    }

    /// A new connection to `node`.
    pub(crate) async fn connection(&self, node: u16) -> Result<S::Connection> {
        let channel = Channel::connect(&self.nodes.address(node)?).await?;
        Ok(S::Connection::over(channel))
    }

    /// Returns one connection handle per client, `clients` in all. The handles share a few new
    /// connections to the leader.
    pub(crate) async fn connect(&self, clients: usize) -> Result<Vec<S::Connection>> {
        let mut connections = Vec::new();
        for _ in 0..clients.min(CONNECTIONS_MAX) {
            connections.push(self.connection(self.leader).await?);
        }
        Ok(connections.into_iter().cycle().take(clients).collect())
    }

    /// Creates `count` clients of the leader, and opens a session for each client.
    pub(crate) async fn clients(&self, count: usize) -> Result<Vec<(S::Connection, SessionOf<S>)>> {
        let connections = futures::stream::iter(self.connect(count).await?);
        let opens = connections.map(async |mut connection| {
            let session = connection.open().await?;
            anyhow::Ok((connection, session))
        });
        let opened = opens.buffered(CONCURRENT_OPENS).try_collect();
        wait::bounded("the sessions are open", opened).await?
    }

    pub(crate) async fn sessions(&self, count: usize) -> Result<Vec<SessionOf<S>>> {
        let clients = self.clients(count).await?.into_iter();
        Ok(clients.map(|(_, session)| session).collect())
    }

    /// One client of the leader, with its session.
    pub(crate) async fn client(&self) -> Result<(S::Connection, SessionOf<S>)> {
        self.clients(1).await?.pop().context("no client")
    }

    pub(crate) fn retrying_client(&self) -> Result<S::Client> {
        let addresses = (0..NODES).map(|node| self.nodes.address(node));
        S::Client::connect(&addresses.collect::<Result<Vec<_>>>()?)
    }

    pub(crate) fn gauges(&self) -> Result<Gauges> {
        let pids = self.roles().map(|node| self.nodes.pid(node));
        Ok(Gauges {
            servers: pids.into_iter().collect::<Result<_>>()?,
            ..Gauges::default()
        })
    }

    /// Lets a load warm up, measures it, and stops it.
    pub(crate) async fn measure(&mut self, mut load: Load, settings: &Settings) -> Result<Window> {
        let gauges = self.gauges()?;
        load.window(&gauges, settings.warm_up()).await?;
        let window = load.window(&gauges, settings.window()).await?;
        self.finish(load).await?;
        Ok(window)
    }

    /// Stops a load. Fails if the leader has changed, because calls were then forwarded.
    pub(crate) async fn finish(&mut self, load: Load) -> Result<()> {
        load.finish().await?;
        let before = self.leader;
        self.settle().await?;
        ensure!(self.leader == before, "the leader changed under the load");
        Ok(())
    }
}
