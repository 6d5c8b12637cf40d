//! A cluster of real processes.
//!
//! `setup` creates the nodes' folders, `process` starts and signals the nodes, `status` reads what
//! they report, and `checks` ends a test.

mod checks;
mod process;
mod setup;
mod status;

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Child;

use anyhow::{Context as _, Result};
use epoch_core::{Pin, RootKey};
use serde_json::Value;
use tempfile::TempDir;

pub use self::process::LeaderChange;
use crate::command_line::{ProcessOutput, run_epochctl};
use crate::json_client::JsonClient;
use crate::ports::Ports;
use crate::scale;

const ROOT_KEY: &str = "root-key.json";

/// `epochd serve` processes on loopback, with their data in a temporary folder. Dropping the
/// cluster kills them. The folder is kept for debugging unless [`unharmed`](Self::unharmed) passed.
#[derive(Debug)]
pub struct Cluster {
    folder: TempDir,
    ports: Ports,
    /// Extra arguments of every `epochd serve`.
    arguments: Vec<String>,
    nodes: Vec<ClusterNode>,
    passed: bool,
}

#[derive(Debug)]
struct ClusterNode {
    id: u64,
    environment: Vec<(String, OsString)>,
    process: Option<Child>,
    client: JsonClient,
    admin: JsonClient,
}

impl Cluster {
    /// The nodes' ids.
    pub fn ids(&self) -> Vec<u64> {
        self.nodes.iter().map(|node| node.id).collect()
    }

    /// The ids of all nodes but one.
    pub fn all_but(&self, id: u64) -> Vec<u64> {
        let mut others = self.ids();
        others.retain(|other| *other != id);
        others
    }

    /// The cluster's folder. `node<id>` in it is a node's data, and `node<id>.log` its log.
    pub fn path(&self) -> &Path {
        self.folder.path()
    }

    /// A node's data folder.
    pub fn folder(&self, id: u64) -> PathBuf {
        self.path().join(format!("node{id}"))
    }

    /// The pin of the root key, read from the key's file.
    pub fn pin(&self) -> Result<Pin> {
        Ok(RootKey::from_json(&fs::read(self.path().join(ROOT_KEY))?)?.pin())
    }

    /// The CA of the client listeners' certificates, if they have any.
    pub fn client_ca(&self) -> PathBuf {
        self.path().join("client-ca.pem")
    }

    /// The first node's peer port.
    pub fn peer_port(&self) -> u16 {
        self.ports.peer()
    }

    /// A node's client, peer and admin addresses.
    pub fn addresses(&self, id: u64) -> Result<[String; 3]> {
        let (_, port) = self.client(id)?.url().rsplit_once(':').context("no port")?;
        Ok(self.addresses_at(port.parse::<u16>()? - self.ports.client()))
    }

    fn addresses_at(&self, slot: u16) -> [String; 3] {
        let first = [self.ports.client(), self.ports.peer(), self.ports.admin()];
        first.map(|first| format!("127.0.0.1:{}", first + slot))
    }

    /// A node's client listener.
    pub fn client(&self, id: u64) -> Result<&JsonClient> {
        Ok(&self.node(id)?.client)
    }

    /// Every node's client listener, in the order of ids.
    pub fn clients(&self) -> Vec<JsonClient> {
        self.nodes.iter().map(|node| node.client.clone()).collect()
    }

    /// A node's admin listener.
    pub fn admin(&self, id: u64) -> Result<&JsonClient> {
        Ok(&self.node(id)?.admin)
    }

    /// Makes the JSON clients send this bearer token from now on.
    pub fn call_as(&mut self, token: &str) {
        for node in &mut self.nodes {
            node.client = node.client.with_token(Some(token));
            node.admin = node.admin.with_token(Some(token));
        }
    }

    /// All client listeners, separated by commas.
    pub fn endpoints(&self) -> String {
        let urls: Vec<&str> = self.nodes.iter().map(|node| node.client.url()).collect();
        urls.join(",")
    }

    /// An `epoch-client` client of all nodes.
    pub fn library_client(&self) -> Result<epoch_client::Client> {
        scale::client(&self.endpoints())
    }

    /// Runs `epochctl` against all nodes.
    pub async fn epochctl(&self, arguments: &[&str]) -> Result<ProcessOutput> {
        run_epochctl(&self.endpoints(), arguments).await
    }

    /// Runs `epochctl`, which must succeed. Returns its stdout.
    pub async fn epochctl_ok(&self, arguments: &[&str]) -> Result<String> {
        let ran = self.epochctl(arguments).await?;
        anyhow::ensure!(ran.code == Some(0), "{arguments:?}: {ran:?}");
        Ok(ran.stdout)
    }

    fn node(&self, id: u64) -> Result<&ClusterNode> {
        let node = self.nodes.iter().find(|node| node.id == id);
        node.with_context(|| format!("no node {id}"))
    }

    fn node_mut(&mut self, id: u64) -> Result<&mut ClusterNode> {
        let node = self.nodes.iter_mut().find(|node| node.id == id);
        node.with_context(|| format!("no node {id}"))
    }
}

impl Drop for Cluster {
    #[expect(clippy::print_stderr, reason = "a failure must show where to look")]
    fn drop(&mut self) {
        for id in self.running() {
            let _already_dead = self.kill(id);
        }
        if !self.passed {
            self.folder.disable_cleanup(true);
            eprintln!("data and logs are kept in {}", self.path().display());
        }
    }
}

/// The text in a field of a JSON object.
pub fn text<'a>(document: &'a Value, field: &str) -> Result<&'a str> {
    let text = document[field].as_str();
    text.with_context(|| format!("no text {field:?} in {document}"))
}

/// The whole number in a field of a JSON object.
pub fn number(document: &Value, field: &str) -> Result<u64> {
    let number = document[field].as_u64();
    number.with_context(|| format!("no number {field:?} in {document}"))
}

/// The array in a field of a JSON object.
pub fn array<'a>(document: &'a Value, field: &str) -> Result<&'a Vec<Value>> {
    let array = document[field].as_array();
    array.with_context(|| format!("no array {field:?} in {document}"))
}
