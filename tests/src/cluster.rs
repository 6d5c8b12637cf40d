//! The launcher's cluster of real processes, with JSON clients of its nodes.
//!
//! `setup` creates the cluster, `process` starts it and changes its leader, and `status` reads what
//! the nodes report.

mod process;
mod setup;
mod status;

use std::ops::{Deref, DerefMut};
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use epochctl_drill::launcher::LocalCluster;

pub use self::process::LeaderChange;
use crate::command_line::{ProcessOutput, run_epochctl};
pub use crate::json::{array, number, text};
use crate::json_client::JsonClient;
use crate::scale;

/// A [`LocalCluster`] with the tests' clients. Its folder is kept for debugging, unless the check
/// [`unharmed`](Self::unharmed) has passed.
#[derive(Debug)]
pub struct Cluster {
    local: LocalCluster,
    nodes: Vec<ClusterNode>,
    passed: bool,
}

#[derive(Debug)]
struct ClusterNode {
    id: u64,
    client: JsonClient,
    admin: JsonClient,
}

impl Deref for Cluster {
    type Target = LocalCluster;

    fn deref(&self) -> &LocalCluster {
        &self.local
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut LocalCluster {
        &mut self.local
    }
}

impl Cluster {
    /// Checks that no running node has exited or panicked. Every test ends with this.
    pub fn unharmed(&mut self) -> Result<()> {
        let alive = self.check_alive();
        self.passed = alive.is_ok();
        alive
    }

    /// Checks [`unharmed`](Self::unharmed), stops all nodes, and compares their states.
    pub async fn stop_and_compare(&mut self) -> Result<()> {
        self.agreed().await?;
        self.check_alive()?;
        self.passed = false;
        self.stop_and_compare_states().await?;
        self.unharmed()
    }

    /// The CA of the client listeners' certificates, if they have any.
    pub fn client_ca(&self) -> PathBuf {
        self.path().join("client-ca.pem")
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
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if !self.passed {
            self.keep_folder();
            eprintln!("data and logs are kept in {}", self.path().display());
        }
    }
}
