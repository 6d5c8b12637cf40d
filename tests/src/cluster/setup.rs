//! Creating a cluster: by `init` or `restore`, or from a stored sample. Adding and dropping nodes.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use epochctl_drill::launcher::{LocalCluster, stdout_of};
use serde_json::Value;

use super::{Cluster, ClusterNode, number, text};
use crate::binaries::binary;
use crate::json_client::JsonClient;

const NODES_DEFAULT: u16 = 3;

impl Cluster {
    /// Bootstraps and starts three nodes, and waits until all are ready.
    pub async fn start() -> Result<Self> {
        Self::start_with(&[]).await
    }

    /// Like [`start`](Self::start), with extra arguments for `epochd serve`.
    pub async fn start_with(arguments: &[&str]) -> Result<Self> {
        Self::init_nodes(NODES_DEFAULT, arguments)?.started().await
    }

    /// Bootstraps three nodes with `epochd init`, and starts none.
    pub fn init() -> Result<Self> {
        Self::init_as(&[])
    }

    /// Like [`init`](Self::init), with extra arguments for `epochd init`.
    pub fn init_as(arguments: &[&str]) -> Result<Self> {
        Self::of(LocalCluster::init(
            &binary("epochd")?,
            NODES_DEFAULT,
            arguments,
        )?)
    }

    /// Like [`init`](Self::init), with TLS on the client listeners: see
    /// [`client_ca`](Self::client_ca).
    pub fn init_with_certificates() -> Result<Self> {
        let mut cluster = Self::init_as(&["--dev-certs"])?;
        let ca = fs::read(cluster.client_ca())?;
        for node in &mut cluster.nodes {
            let [client, _, admin] = cluster.local.addresses(node.id)?;
            node.client = JsonClient::over_tls(&client, &ca, None)?;
            node.admin = JsonClient::over_tls(&admin, &ca, None)?;
        }
        Ok(cluster)
    }

    /// Like [`init`](Self::init), for up to five nodes, with extra arguments for `epochd serve`.
    pub fn init_nodes(count: u16, arguments: &[&str]) -> Result<Self> {
        let mut local = LocalCluster::init(&binary("epochd")?, count, &[])?;
        local.arguments = arguments.iter().map(ToString::to_string).collect();
        Self::of(local)
    }

    /// Initialises a single node, with these arguments for `epochd init`.
    pub fn init_single_as(arguments: &[&str]) -> Result<Self> {
        Self::of(LocalCluster::init(&binary("epochd")?, 1, arguments)?)
    }

    /// Makes a cluster that has never started begin at `format`, as the `init` of that format's
    /// release would.
    pub fn seeded_at(self, format: u8) -> Result<Self> {
        for id in self.ids() {
            let file = self.folder(id).join("seed.json");
            let mut seed: Value = serde_json::from_slice(&fs::read(&file)?)?;
            seed["raise_to"] = format.into();
            fs::write(file, seed.to_string())?;
        }
        Ok(self)
    }

    /// See [`LocalCluster::restored`].
    pub fn restored(&self, backup: &Path, skew_ms: i64) -> Result<Self> {
        Self::of(self.local.restored(backup, skew_ms)?)
    }

    /// Unpacks an archive of three nodes from `tests/samples`, and starts none. The nodes' folders
    /// may be in its folder `cluster`. The nodes keep their stored addresses.
    pub fn stored(name: &str) -> Result<Self> {
        let mut local = LocalCluster::empty(&binary("epochd")?, 0)?;
        let archive = format!("{}/samples/{name}.tar.gz", env!("CARGO_MANIFEST_DIR"));
        let mut tar = Command::new("tar");
        tar.args(["-xzf", &archive, "--strip-components=1", "-C"]);
        stdout_of(tar.arg(local.path()))?;
        for id in 1..=u64::from(NODES_DEFAULT) {
            let nested = local.path().join(format!("cluster/node{id}"));
            if nested.exists() {
                fs::rename(nested, local.folder(id))?;
            }
            let bootstrap = fs::read(local.folder(id).join("seed.json"))?;
            let addresses = &serde_json::from_slice::<Value>(&bootstrap)?["nodes"][id.to_string()];
            let address = |listener| text(addresses, listener).map(str::to_owned);
            local.add_node(
                id,
                [address("client")?, address("peer")?, address("admin")?],
            );
        }
        Self::of(local)
    }

    /// Adds a learner, and creates its folder with `epochd join`. Returns the learner's id, and
    /// does not start it.
    pub async fn join(&mut self) -> Result<u64> {
        let add = [
            "-o",
            "json",
            "member",
            "add",
            &self.free_addresses()?.join(","),
        ];
        let added = self.epochctl(&add).await?.json()?;
        let id = number(&added, "node")?;
        self.join_as(id, text(&added, "join_token")?)?;
        self.nodes.push(ClusterNode::of(&self.local, id)?);
        Ok(id)
    }

    /// Makes the test's clients call node `id` at these addresses from now on, in plaintext and
    /// without a token.
    pub fn expect_at(&mut self, id: u64, addresses: [String; 3]) -> Result<()> {
        self.local.set_addresses(id, addresses)?;
        for node in self.nodes.iter_mut().filter(|node| node.id == id) {
            *node = ClusterNode::of(&self.local, id)?;
        }
        Ok(())
    }

    /// Stops a removed member, and drops it from this cluster.
    pub async fn forget(&mut self, id: u64) -> Result<()> {
        self.nodes.retain(|node| node.id != id);
        self.local.forget(id).await
    }

    /// Wraps a bootstrapped cluster for use by the tests.
    pub fn of(local: LocalCluster) -> Result<Self> {
        let nodes = local
            .ids()
            .into_iter()
            .map(|id| ClusterNode::of(&local, id));
        Ok(Self {
            nodes: nodes.collect::<Result<_>>()?,
            local,
            passed: false,
        })
    }
}

impl ClusterNode {
    fn of(local: &LocalCluster, id: u64) -> Result<Self> {
        let [client, _, admin] = local.addresses(id)?;
        let client = JsonClient::new(&client)?;
        let admin = JsonClient::new(&admin)?;
        Ok(Self { id, client, admin })
    }
}
