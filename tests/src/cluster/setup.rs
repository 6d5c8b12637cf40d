//! Creating the nodes' folders: by `init`, `restore` or `join`, or from a stored sample.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tempfile::TempDir;

use super::{Cluster, ClusterNode, ROOT_KEY, number, text};
use crate::binaries::binary;
use crate::json_client::JsonClient;
use crate::ports::Ports;

const NODES_DEFAULT: u16 = 3;
/// A block of ports has room for this many nodes.
const NODES_MAX: u16 = 5;

/// Runs a command, which must succeed. Returns its stdout.
pub(super) fn stdout_of(command: &mut Command) -> Result<Vec<u8>> {
    let output = command.stdin(Stdio::null()).output()?;
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    ensure!(
        output.status.success(),
        "{}: {stdout}{stderr}",
        output.status
    );
    Ok(output.stdout)
}

impl Cluster {
    /// Seeds and starts three nodes, and waits until all are ready.
    pub async fn start() -> Result<Self> {
        Self::start_with(&[]).await
    }

    /// As [`start`](Self::start), with extra arguments for `epochd serve`.
    pub async fn start_with(arguments: &[&str]) -> Result<Self> {
        Self::init_nodes(NODES_DEFAULT, arguments)?.started().await
    }

    /// Seeds three nodes with `epochd init`, and starts none.
    pub fn init() -> Result<Self> {
        Self::init_as(&[])
    }

    /// As [`init`](Self::init), with extra arguments for `epochd init`.
    pub fn init_as(arguments: &[&str]) -> Result<Self> {
        Self::seed(NODES_DEFAULT, arguments)
    }

    /// As [`init`](Self::init), with TLS on the client listeners: see
    /// [`client_ca`](Self::client_ca).
    pub fn init_with_certificates() -> Result<Self> {
        let mut cluster = Self::init_as(&["--dev-certs"])?;
        let ca = fs::read(cluster.client_ca())?;
        for id in cluster.ids() {
            let [client, _, admin] = cluster.addresses(id)?;
            let node = cluster.node_mut(id)?;
            node.client = JsonClient::over_tls(&client, &ca, None)?;
            node.admin = JsonClient::over_tls(&admin, &ca, None)?;
        }
        Ok(cluster)
    }

    /// As [`init`](Self::init), for up to five nodes, with extra arguments for `epochd serve`.
    pub fn init_nodes(count: u16, arguments: &[&str]) -> Result<Self> {
        let mut cluster = Self::seed(count, &[])?;
        cluster.arguments = arguments.iter().map(ToString::to_string).collect();
        Ok(cluster)
    }

    fn seed(count: u16, arguments: &[&str]) -> Result<Self> {
        let cluster = Self::unseeded(count)?;
        let mut init = Command::new(binary("epochd")?);
        init.args(["init", "--nodes", &count.to_string(), "--out"]);
        init.arg(cluster.path()).args(cluster.ports.arguments());
        stdout_of(init.args(arguments)).context("epochd init")?;
        Ok(cluster)
    }

    /// Restores a backup of this cluster into a second cluster, and starts no node. The clocks of
    /// the restore and of the new nodes are off by `skew_ms`.
    pub fn restored(&self, backup: &Path, skew_ms: i64) -> Result<Self> {
        let mut restored = Self::unseeded(u16::try_from(self.nodes.len())?)?;
        restored.make_bendable()?;
        let root = self.path().join(ROOT_KEY);
        let mut restore = Command::new(binary("epochd")?);
        restore.envs(restored.node(1)?.environment.clone());
        restore
            .arg("restore")
            .arg(backup)
            .arg("--root-key")
            .arg(&root);
        for id in restored.ids() {
            restored.bend(id, skew_ms)?;
            restore.arg(format!("--node={id}={}", restored.addresses(id)?.join(",")));
        }
        // A refused restore leaves nothing to debug.
        restored.passed = true;
        stdout_of(restore.arg("--out").arg(restored.path()))?;
        restored.passed = false;
        fs::copy(root, restored.path().join(ROOT_KEY))?;
        Ok(restored)
    }

    /// Unpacks an archive of three nodes from `tests/samples`, and starts none. The nodes keep
    /// their stored addresses.
    pub fn stored(name: &str) -> Result<Self> {
        let mut cluster = Self::unseeded(0)?;
        let archive = format!("{}/samples/{name}.tar.gz", env!("CARGO_MANIFEST_DIR"));
        let mut tar = Command::new("tar");
        tar.args(["-xzf", &archive, "--strip-components=1", "-C"]);
        stdout_of(tar.arg(cluster.path()))?;
        for id in 1..=u64::from(NODES_DEFAULT) {
            let seed = fs::read(cluster.folder(id).join("seed.json"))?;
            let addresses = &serde_json::from_slice::<Value>(&seed)?["nodes"][id.to_string()];
            cluster.add_node(id, text(addresses, "client")?, text(addresses, "admin")?)?;
        }
        Ok(cluster)
    }

    /// Adds a learner, and creates its folder with `epochd join`. Returns its id, without starting it.
    pub async fn join(&mut self) -> Result<u64> {
        let taken = self.endpoints();
        let mut slots = (0..NODES_MAX).map(|slot| self.addresses_at(slot));
        let free = slots.find(|[client, ..]| !taken.contains(client));
        let addresses = free.context("no ports for another node")?;
        let add = ["-o", "json", "member", "add", &addresses.join(",")];
        let added = self.epochctl(&add).await?.json()?;
        let id = number(&added, "node")?;
        let mut join = Command::new(binary("epochd")?);
        join.args(["join", text(&added, "join_token")?]);
        join.arg("--data-dir").arg(self.folder(id));
        join.arg("--peer-ca-cert")
            .arg(self.path().join("peer-ca.pem"));
        join.arg("--peer-ca-key")
            .arg(self.path().join("peer-ca-key.pem"));
        stdout_of(&mut join).context("epochd join")?;
        self.add_node(id, &addresses[0], &addresses[2])?;
        Ok(id)
    }

    /// Stops a removed member, and drops it from this cluster.
    pub async fn forget(&mut self, id: u64) -> Result<()> {
        if self.is_running(id)? {
            self.terminate(id).await?;
        }
        self.nodes.retain(|node| node.id != id);
        Ok(())
    }

    /// An empty folder, and ports for `count` nodes.
    fn unseeded(count: u16) -> Result<Self> {
        let mut cluster = Self {
            folder: TempDir::with_prefix("epochd-test-")?,
            ports: Ports::claim()?,
            arguments: Vec::new(),
            nodes: Vec::new(),
            passed: false,
        };
        for slot in 0..count {
            let [client, _, admin] = cluster.addresses_at(slot);
            cluster.add_node(u64::from(slot) + 1, &client, &admin)?;
        }
        Ok(cluster)
    }

    fn add_node(&mut self, id: u64, client: &str, admin: &str) -> Result<()> {
        self.nodes.push(ClusterNode {
            id,
            environment: Vec::new(),
            process: None,
            client: JsonClient::new(client)?,
            admin: JsonClient::new(admin)?,
        });
        Ok(())
    }
}
