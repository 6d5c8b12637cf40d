//! This module puts TCP proxies in front of the nodes. The proxies can hold back, delay or throttle
//! traffic, and cut connections.

mod sockets;

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::launcher::cluster::LocalCluster;

/// The most delayed reads that a proxy buffers for one direction of a connection.
const DELAYED_MAX: usize = 256;
/// The largest write that [`Pass::SmallWrites`] forwards. Every heartbeat and handshake is smaller.
const SMALL_BYTES_MAX: usize = 8_000;

/// What a proxy forwards. Other traffic is held back until the rule changes or the connection is
/// cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pass {
    /// Everything.
    All,
    /// Requests, but no responses.
    Requests,
    /// Responses, but no requests.
    Responses,
    /// Forwards everything, at this many bytes a second for each connection and direction.
    Slowly(u32),
    /// Forwards everything, with a delay that results in this round-trip time.
    Far(Duration),
    /// Forwards everything up to the first large write, like a network path that loses large
    /// packets.
    SmallWrites,
    /// Nothing. Connections stay open.
    Nothing,
}

/// One proxy for each node, at the address that the cluster advertises for that node.
#[derive(Debug, Default)]
pub struct Proxies {
    proxies: BTreeMap<u64, Proxy>,
    /// Dropping this stops the proxies.
    tasks: JoinSet<()>,
}

#[derive(Debug, Clone)]
struct Proxy {
    address: String,
    node: String,
    rules: watch::Sender<Rules>,
    /// Sending on this channel closes all connections that are open at that moment.
    cut: watch::Sender<()>,
}

/// Bytes, and when they are due.
type Delayed = (Instant, Vec<u8>);

/// What one proxy forwards.
#[derive(Debug, Clone)]
struct Rules {
    all: Pass,
    /// Rules that override `all`, by the id of the process that opened the connection.
    from: BTreeMap<u32, Pass>,
    /// The process whose new connections are closed at once.
    refused: Option<u32>,
    /// Traffic that contains this text changes the rules to [`Pass::Requests`].
    trigger: Option<&'static str>,
}

impl From<Pass> for Rules {
    fn from(all: Pass) -> Self {
        let from = BTreeMap::new();
        Self {
            all,
            from,
            refused: None,
            trigger: None,
        }
    }
}

impl Proxies {
    /// Puts proxies in front of the client listeners, before the nodes start. Each listens on
    /// 127.0.0.2 at its node's port. Leader hints then name a proxy too.
    pub fn install(cluster: &mut LocalCluster) -> Result<Self> {
        Self::install_for(cluster, 0, "EPOCHD_CLIENT_LISTEN")
    }

    /// Like [`install`](Self::install), but for the peer listeners. Clients reach the nodes
    /// directly.
    pub fn install_between(cluster: &mut LocalCluster) -> Result<Self> {
        Self::install_for(cluster, 1, "EPOCHD_PEER_LISTEN")
    }

    /// `listener` is an index into a node's addresses. `setting` names the setting that overrides
    /// the address to which that listener binds.
    fn install_for(cluster: &mut LocalCluster, listener: usize, setting: &str) -> Result<Self> {
        let mut all = Self::default();
        for id in cluster.ids() {
            let node = cluster.addresses(id)?[listener].clone();
            let address = all.add(id, &node)?;
            cluster.set_environment(id, setting, &node)?;
            for other in cluster.ids() {
                let bootstrap = cluster.folder(other).join("seed.json");
                fs::write(
                    &bootstrap,
                    fs::read_to_string(&bootstrap)?.replace(&node, &address),
                )?;
            }
        }
        Ok(all)
    }

    /// Starts a proxy in front of a node's address on 127.0.0.1. Returns the proxy's address.
    pub fn add(&mut self, id: u64, node: &str) -> Result<String> {
        let address = node.replace("127.0.0.1", "127.0.0.2");
        let listener = std::net::TcpListener::bind(&address)?;
        listener.set_nonblocking(true)?;
        let proxy = Proxy {
            address: address.clone(),
            node: node.to_owned(),
            rules: watch::Sender::new(Pass::All.into()),
            cut: watch::Sender::new(()),
        };
        let listener = TcpListener::from_std(listener)?;
        self.tasks.spawn(proxy.clone().serve(listener));
        self.proxies.insert(id, proxy);
        Ok(address)
    }

    /// The addresses of all proxies, separated by commas.
    pub fn endpoints(&self) -> String {
        let addresses: Vec<&str> = self.proxies.values().map(|proxy| &*proxy.address).collect();
        addresses.join(",")
    }

    /// The address of a node's proxy.
    pub fn address(&self, id: u64) -> Result<&str> {
        Ok(&self.proxies.get(&id).context("no such proxy")?.address)
    }

    /// Sets what every proxy forwards.
    pub fn pass(&self, pass: Pass) {
        for proxy in self.proxies.values() {
            proxy.rules.send_replace(pass.into());
        }
    }

    /// Holds back all responses once a plaintext request contains `text`. Earlier requests, such as
    /// a client's greeting, are still answered.
    pub fn hold_responses_after(&self, text: &'static str) {
        for proxy in self.proxies.values() {
            proxy.rules.send_modify(|rules| rules.trigger = Some(text));
        }
    }

    /// Sets what one node's proxy forwards.
    pub fn pass_to(&self, id: u64, pass: Pass) -> Result<()> {
        let proxy = self.proxies.get(&id).context("no such proxy")?;
        proxy.rules.send_replace(pass.into());
        Ok(())
    }

    /// Sets what is forwarded on the connections that node `from` opens to node `to`. The rule
    /// lasts until `from` restarts, or until the next [`pass`](Self::pass).
    pub fn pass_between(
        &self,
        cluster: &LocalCluster,
        from: u64,
        to: u64,
        pass: Pass,
    ) -> Result<()> {
        let proxy = self.proxies.get(&to);
        let pid = cluster.pid(from)?;
        proxy.context("no such proxy")?.rules.send_modify(|rules| {
            rules.from.insert(pid, pass);
        });
        Ok(())
    }

    /// Refuses the connections that node `from` opens from now on. The rule lasts until `from`
    /// restarts, or until the next [`pass`](Self::pass).
    pub fn refuse_new(&self, cluster: &LocalCluster, from: u64) -> Result<()> {
        let pid = cluster.pid(from)?;
        for proxy in self.proxies.values() {
            proxy.rules.send_modify(|rules| rules.refused = Some(pid));
        }
        Ok(())
    }

    /// Closes all open connections. The traffic that was held back is lost.
    pub fn cut(&self) {
        for proxy in self.proxies.values() {
            proxy.cut.send_replace(());
        }
    }
}

impl Proxy {
    async fn serve(self, listener: TcpListener) {
        let mut open = JoinSet::new();
        loop {
            if let Ok((client, _)) = listener.accept().await {
                while open.try_join_next().is_some() {}
                open.spawn(self.clone().forward(client, self.cut.subscribe()));
            }
        }
    }

    /// Forwards until one side closes, or until a cut. If the node is down, the client sees its
    /// connection close.
    async fn forward(self, client: TcpStream, mut cut: watch::Receiver<()>) -> Result<()> {
        let caller = sockets::Caller::new(client.peer_addr()?, client.local_addr()?);
        let refused = self.rules.borrow().refused;
        // A single look-up in `/proc` can miss the socket, so try three times.
        if refused.is_some_and(|pid| (0..3).any(|_| caller.is(pid))) {
            return Ok(());
        }
        let node = TcpStream::connect(&self.node).await?;
        node.set_nodelay(true)?;
        client.set_nodelay(true)?;
        let (from_node, to_node) = node.into_split();
        let (from_client, to_client) = client.into_split();
        tokio::select! {
            // Check for a cut first, so that traffic that was held back is lost even if the rule
            // changes to `Pass::All` right after the cut.
            biased;
            _cut = cut.changed() => Ok(()),
            end = self.carry(&caller, from_client, to_node, Pass::Responses) => end,
            end = self.carry(&caller, from_node, to_client, Pass::Requests) => end,
        }
    }

    /// Copies one direction of a connection. Traffic is held back while the rule is `opposite` or
    /// [`Pass::Nothing`].
    async fn carry(
        &self,
        caller: &sockets::Caller,
        from: OwnedReadHalf,
        mut to: OwnedWriteHalf,
        opposite: Pass,
    ) -> Result<()> {
        let (passed, mut delayed) = mpsc::channel::<Delayed>(DELAYED_MAX);
        let writing = async {
            while let Some((due, bytes)) = delayed.recv().await {
                if due > Instant::now() {
                    sleep_until(due).await;
                }
                to.write_all(&bytes).await?;
            }
            Ok(())
        };
        let reading = self.pump(caller, from, passed, opposite);
        tokio::try_join!(reading, writing).map(drop)
    }

    async fn pump(
        &self,
        caller: &sockets::Caller,
        mut from: OwnedReadHalf,
        to: mpsc::Sender<Delayed>,
        opposite: Pass,
    ) -> Result<()> {
        let mut rules = self.rules.subscribe();
        let mut buffer = vec![0; 16 << 10];
        while let read @ 1.. = from.read(&mut buffer).await? {
            let contains = |text: &str| {
                buffer[..read]
                    .windows(text.len())
                    .any(|window| window == text.as_bytes())
            };
            if rules.borrow().trigger.is_some_and(contains) {
                self.rules.send_replace(Pass::Requests.into());
            }
            let pass = loop {
                let Rules { all, from, .. } = rules.borrow_and_update().clone();
                let exception = from.into_iter().find(|(pid, _)| caller.is(*pid));
                let pass = exception.map_or(all, |(_, pass)| pass);
                let is_too_large = pass == Pass::SmallWrites && read > SMALL_BYTES_MAX;
                if pass != opposite && pass != Pass::Nothing && !is_too_large {
                    break pass;
                }
                rules.changed().await?;
            };
            let delay = match pass {
                Pass::Far(round_trip) => round_trip / 2,
                _ => Duration::ZERO,
            };
            to.send((Instant::now() + delay, buffer[..read].to_vec()))
                .await?;
            if let Pass::Slowly(rate) = pass {
                sleep(Duration::from_secs_f64(read as f64 / f64::from(rate))).await;
            }
        }
        Ok(())
    }
}
