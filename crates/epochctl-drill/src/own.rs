//! A cluster that the drill has started, and may harm.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use epoch_client::{Endpoint, v1};
use epoch_lab::{Event, NodeState};
use epoch_proto::v1::cluster_service_client::ClusterServiceClient;
use epochctl_forming::KeyStore;
use tokio::task::JoinSet;
use tonic::transport::Channel;

use crate::launcher::proxy::Proxies;
use crate::launcher::{LocalCluster, wait};
use crate::listings;
use crate::recorder::Recorder;
use crate::run::Run;

/// The resolution of the nodes' states in the timeline.
const OBSERVE_INTERVAL: Duration = Duration::from_millis(50);
/// A node that takes longer to give its status counts as silent.
const STATUS_WITHIN: Duration = Duration::from_millis(500);

/// What a drill needs of its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Setup {
    Plain,
    /// Proxies between the nodes.
    Proxied,
    /// The nodes write a snapshot after only a little log, so that kills are likely to interrupt
    /// snapshots and log purges.
    FrequentSnapshots,
    /// New signing keys come into use after two seconds. So do the keys of new nodes.
    QuickKeys,
    /// Like `QuickKeys`, and the nodes have a ticket, so a node with an empty folder waits to be
    /// enrolled.
    Ticket,
}

pub(crate) struct OwnCluster {
    local: LocalCluster,
    pub(crate) proxies: Proxies,
    /// Whether all disks were rolled back. After that, a node may correctly lead twice in one term.
    pub(crate) was_rolled_back: bool,
    log: Recorder,
    channels: BTreeMap<u64, Channel>,
    observers: JoinSet<()>,
}

impl Deref for OwnCluster {
    type Target = LocalCluster;

    fn deref(&self) -> &LocalCluster {
        &self.local
    }
}

impl DerefMut for OwnCluster {
    fn deref_mut(&mut self) -> &mut LocalCluster {
        &mut self.local
    }
}

async fn status(channel: Channel) -> Result<v1::StatusResponse> {
    let mut client = ClusterServiceClient::new(channel);
    let status = tokio::time::timeout(STATUS_WITHIN, client.status(v1::StatusRequest {}));
    Ok(status.await??.into_inner())
}

fn state_of(status: &Result<v1::StatusResponse>) -> NodeState {
    match status {
        Err(_) => NodeState::Silent,
        Ok(status) if status.not_ready.is_some() => NodeState::Unready,
        Ok(status) if status.leader == Some(status.node) => NodeState::Leader(status.term),
        Ok(_) => NodeState::Follower,
    }
}

async fn observe(node: u64, channel: Channel, log: Recorder) {
    let mut last = None;
    loop {
        let state = match status(channel.clone()).await {
            // Another node answers, because it has replaced this node at the same address.
            Ok(status) if status.node != node => NodeState::Silent,
            status => state_of(&status),
        };
        if last.replace(state) != Some(state) {
            log.record(Event::Node { node, state });
        }
        tokio::time::sleep(OBSERVE_INTERVAL).await;
    }
}

/// Makes the cluster's folder its key store, and gives each node the ticket.
async fn give_ticket(local: &mut LocalCluster) -> Result<()> {
    let (ticket, _is_new) = KeyStore::Folder(local.path().to_owned())
        .make_ticket()
        .await?;
    local.arguments.push("--allow-plaintext".to_owned());
    for id in local.ids() {
        local.set_environment(id, "EPOCHD_TICKET", ticket.to_text())?;
        // Without these settings, a waiting node would listen on the default ports of all
        // interfaces.
        for (listener, address) in ["CLIENT", "PEER", "ADMIN"].iter().zip(local.addresses(id)?) {
            local.set_environment(id, &format!("EPOCHD_{listener}_LISTEN"), address)?;
        }
    }
    Ok(())
}

impl OwnCluster {
    /// Starts three nodes, and waits until they are ready.
    pub(crate) async fn start(epochd: &Path, setup: Setup, log: Recorder) -> Result<Self> {
        let init: &[&str] = match setup {
            Setup::QuickKeys | Setup::Ticket => &["--key-max-age", "2s", "--bundle-lifetime", "1h"],
            _ => &[],
        };
        let mut local = LocalCluster::init(epochd, 3, init)?;
        local.make_bendable()?;
        if setup == Setup::FrequentSnapshots {
            local
                .arguments
                .push("--snapshot-log-bytes=65536".to_owned());
        }
        if setup == Setup::Ticket {
            give_ticket(&mut local).await?;
        }
        let proxies = match setup {
            Setup::Proxied => Proxies::install_between(&mut local)?,
            _ => Proxies::default(),
        };
        let channels = BTreeMap::new();
        let observers = JoinSet::new();
        let mut own = Self {
            local,
            proxies,
            was_rolled_back: false,
            log,
            channels,
            observers,
        };
        own.observe()?;
        own.start_all().await?;
        Ok(own)
    }

    /// Starts recording the states of the cluster's current nodes.
    pub(crate) fn observe(&mut self) -> Result<()> {
        (self.channels, self.observers) = Default::default();
        for id in self.ids() {
            let url = format!("http://{}", self.addresses(id)?[0]);
            let channel = Channel::from_shared(url)?.connect_lazy();
            self.observers
                .spawn(observe(id, channel.clone(), self.log.clone()));
            self.channels.insert(id, channel);
        }
        Ok(())
    }

    /// Kills this cluster's nodes, and continues with the cluster `other` in its place.
    pub(crate) fn replace_by(&mut self, other: LocalCluster) -> Result<()> {
        self.local = other;
        self.observe()
    }

    pub(crate) fn endpoints(&self) -> Result<Vec<Endpoint>> {
        let endpoint = |id| Ok(self.addresses(id)?[0].parse()?);
        self.ids().into_iter().map(endpoint).collect()
    }

    /// A connection to this node alone.
    pub(crate) fn channel(&self, id: u64) -> Result<Channel> {
        self.channels.get(&id).cloned().context("no such node")
    }

    pub(crate) async fn status(&self, id: u64) -> Result<v1::StatusResponse> {
        status(self.channel(id)?).await
    }

    pub(crate) async fn state(&self, id: u64) -> NodeState {
        state_of(&self.status(id).await)
    }

    /// Starts every node that is down, and waits until all are ready and have caught up.
    pub(crate) async fn start_all(&mut self) -> Result<()> {
        for id in self.ids() {
            if !self.running().contains(&id) {
                self.start_node(id)?;
            }
        }
        self.caught_up().await
    }

    /// Waits until every running node is ready, and has applied every entry that any of them had
    /// applied at the start of the wait.
    pub(crate) async fn caught_up(&mut self) -> Result<()> {
        let mut target = None;
        let probe = async || {
            if let Err(failure) = self.check_alive() {
                return Ok(Err(failure));
            }
            let mut applied = Vec::new();
            for id in self.running() {
                let status = self
                    .status(id)
                    .await
                    .with_context(|| format!("node {id}"))?;
                ensure!(
                    status.not_ready.is_none(),
                    "node {id}: {}",
                    status.not_ready()
                );
                applied.push(status.applied);
            }
            let target = *target.get_or_insert(applied.iter().copied().max());
            ensure!(
                applied.iter().copied().min() >= target,
                "they have applied {applied:?}"
            );
            Ok(Ok(()))
        };
        wait::until("all nodes are ready", probe).await?
    }

    /// Restarts the nodes that are down, expects that all catch up, and ends the fault.
    pub(crate) async fn recover(&mut self, healed: impl Into<String>) -> Result<()> {
        let started = self.start_all().await;
        self.log
            .expect("all nodes are ready and have caught up", started)?;
        self.log.healed(healed);
        Ok(())
    }

    /// Waits until one of these nodes is a ready leader. Returns its term and its id, which
    /// together order leaderships.
    pub(crate) async fn leadership_among(&self, ids: &[u64]) -> Result<(u64, u64)> {
        let probe = async || {
            for &id in ids {
                if let NodeState::Leader(term) = self.state(id).await {
                    return Ok((term, id));
                }
            }
            bail!("none of the nodes {ids:?} is a ready leader")
        };
        wait::until("a node leads", probe).await
    }

    /// Returns the ids of the nodes: the leader first, and then the two followers in random order.
    pub(crate) async fn roles(&self, random: &mut fastrand::Rng) -> Result<[u64; 3]> {
        let (_, leader) = self.leadership().await?;
        let mut followers = self.all_but(leader);
        random.shuffle(&mut followers);
        match followers[..] {
            [one, other] => Ok([leader, one, other]),
            _ => bail!("the cluster does not have three nodes"),
        }
    }

    /// The term and the id of the ready leader.
    pub(crate) async fn leadership(&self) -> Result<(u64, u64)> {
        self.leadership_among(&self.running()).await
    }

    pub(crate) async fn expect_no_election(&self, before: (u64, u64)) -> Result<()> {
        let same = async {
            let (term, node) = self.leadership().await?;
            ensure!((term, node) == before, "node {node} leads in term {term}");
            Ok(())
        };
        self.log.expect("there was no election", same.await)
    }

    /// Expects that the leader's status reports `what` for each of its peers.
    pub(crate) async fn expect_reported(
        &self,
        what: &str,
        is_reported: impl Fn(&v1::Node) -> bool,
    ) -> Result<()> {
        let (_, leader) = self.leadership().await?;
        let reports = async || {
            let nodes = self.status(leader).await?.nodes;
            let all = nodes
                .iter()
                .all(|node| node.id == leader || is_reported(node));
            ensure!(all, "it has {nodes:?}");
            Ok(())
        };
        let what = format!("the status shows {what}");
        let reported = wait::until(&what, reports).await;
        self.log.expect(what, reported)
    }

    pub(crate) async fn expect_leader_besides(&self, old: u64) -> Result<()> {
        let elected = self.leadership_among(&self.all_but(old)).await;
        self.log
            .expect(format!("another node than {old} leads"), elected)
            .map(drop)
    }

    /// Runs the final checks of a drill, which stop the nodes.
    pub(crate) async fn finish(&mut self, run: &Run) -> Result<()> {
        let alive = self.caught_up().await;
        self.log.expect("no node has stopped or panicked", alive)?;
        if !self.was_rolled_back {
            self.log.expect(
                "no node has led twice in one term",
                self.check_leaderships(),
            )?;
        }
        self.observers.shutdown().await;
        listings::record(run, true).await?;
        let compared = self.stop_and_compare_states().await;
        self.log
            .expect("all nodes have the same state on disk", compared)
    }

    /// Copies the nodes' logs to `<name>.node<id>.log` in `folder`.
    pub(crate) fn save_logs(&self, folder: &Path, name: &str) {
        for id in self.ids() {
            // A node that never started has no log, and a missing log must not hide the verdict.
            drop(std::fs::copy(
                self.log_path(id),
                folder.join(format!("{name}.node{id}.log")),
            ));
        }
    }
}
