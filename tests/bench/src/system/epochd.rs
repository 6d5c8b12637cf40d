//! epochd as a system under test. This file has its processes; `connection` has its calls.

mod connection;
mod library;

use anyhow::Result;
use epoch_client::Client;
use epochctl_drill::launcher::LocalCluster;
use epochctl_drill::launcher::proxy::{Pass, Proxies};

use self::connection::{EpochdConnection, Session};
use self::library::LibraryCaller;
use super::cluster::Cluster;
use super::{NODES, RetryingClient, System};
use crate::settings::Settings;

pub(crate) struct Epochd {
    pub(crate) cluster: LocalCluster,
    _proxies: Proxies,
}

/// epochd numbers its nodes from 1.
fn id(node: u16) -> u64 {
    u64::from(node) + 1
}

impl System for Epochd {
    type Connection = EpochdConnection;
    type Client = Client;

    fn create(settings: &Settings) -> Result<Self> {
        let mut cluster = LocalCluster::init_in(&settings.data_dir, &settings.epochd, NODES)?;
        cluster.launcher = settings.launcher();
        let mut proxies = Proxies::default();
        if let Some(round_trip) = settings.round_trip {
            proxies = Proxies::install_between(&mut cluster)?;
            proxies.pass(Pass::Far(round_trip));
        }
        Ok(Self {
            cluster,
            _proxies: proxies,
        })
    }

    fn start(&mut self, node: u16) -> Result<()> {
        self.cluster.start_node(id(node))
    }

    fn kill(&mut self, node: u16) -> Result<()> {
        self.cluster.kill(id(node))
    }

    fn is_running(&mut self, node: u16) -> Result<bool> {
        self.cluster.is_running(id(node))
    }

    fn pid(&self, node: u16) -> Result<u32> {
        self.cluster.pid(id(node))
    }

    fn address(&self, node: u16) -> Result<String> {
        let [client, ..] = self.cluster.addresses(id(node))?;
        Ok(client)
    }

    fn log(&self, node: u16) -> Result<String> {
        self.cluster.raw_log(id(node))
    }
}

impl Cluster<Epochd> {
    /// The nodes' client addresses. The leader comes first, because the rivals' clients know their
    /// leader too.
    fn endpoints(&self) -> Result<Vec<String>> {
        let addresses = self.roles().map(|node| self.nodes.address(node));
        addresses.into_iter().collect()
    }

    /// An application's client.
    pub(crate) fn library_client(&self) -> Result<Client> {
        RetryingClient::connect(&self.endpoints()?)
    }

    /// Returns one caller for each session. The callers share a set of new library clients that
    /// connect to the leader. `clients` is the size of that set.
    pub(crate) fn library_callers(
        &self,
        clients: usize,
        sessions: Vec<Session>,
    ) -> Result<Vec<LibraryCaller>> {
        let leader = [self.nodes.address(self.leader)?];
        let clients = (0..clients).map(|_| RetryingClient::connect(&leader));
        let clients: Vec<Client> = clients.collect::<Result<_>>()?;
        let pairs = clients.into_iter().cycle().zip(sessions);
        Ok(pairs
            .map(|(client, session)| LibraryCaller { client, session })
            .collect())
    }

    /// The environment variable by which the packages and `epochctl` find the nodes.
    pub(crate) fn endpoints_variable(&self) -> Result<(&'static str, String)> {
        Ok(("EPOCHCTL_ENDPOINTS", self.endpoints()?.join(",")))
    }
}
