//! A cluster of real processes on this machine.

mod checks;
mod process;
mod setup;

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Child;

use anyhow::{Context as _, Result};
use epoch_core::{Pin, RootKey};
use tempfile::TempDir;

use crate::launcher::ports::Ports;

const ROOT_KEY: &str = "root-key.json";

/// Runs `epochd serve` processes on loopback, with their data in a temporary folder. Dropping the
/// cluster kills the processes, and removes the folder.
#[derive(Debug)]
pub struct LocalCluster {
    /// The `epochd` program that later starts of nodes will use.
    pub epochd: PathBuf,
    folder: TempDir,
    ports: Ports,
    /// Extra arguments of every `epochd serve`.
    pub arguments: Vec<String>,
    /// A wrapper program and its arguments, under which `epochd` runs. The wrapper must keep the
    /// process id, as `exec` does.
    pub launcher: Vec<OsString>,
    nodes: Vec<LocalNode>,
}

#[derive(Debug)]
struct LocalNode {
    id: u64,
    /// The id in the names of the node's folder and log. A node that was replaced in place keeps
    /// both names.
    first_id: u64,
    addresses: [String; 3],
    environment: Vec<(String, OsString)>,
    process: Option<Child>,
}

impl LocalCluster {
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

    /// Returns the cluster's folder. In it, `node<id>` is a node's data folder, and `node<id>.log`
    /// is that node's log.
    pub fn path(&self) -> &Path {
        self.folder.path()
    }

    /// Leaves the folder in place when the cluster is dropped.
    pub fn keep_folder(&mut self) {
        self.folder.disable_cleanup(true);
    }

    /// A node's data folder.
    pub fn folder(&self, id: u64) -> PathBuf {
        let id = self.node(id).map_or(id, |node| node.first_id);
        self.path().join(format!("node{id}"))
    }

    /// The pin of the root key, read from the key's file.
    pub fn pin(&self) -> Result<Pin> {
        Ok(self.root_key()?.pin())
    }

    /// Reads the root key from its file.
    pub fn root_key(&self) -> Result<RootKey> {
        Ok(RootKey::from_json(&fs::read(self.path().join(ROOT_KEY))?)?)
    }

    /// Overwrites the root key's file. The nodes are not told.
    pub fn store_root_key(&self, root: &RootKey) -> Result<()> {
        Ok(fs::write(self.path().join(ROOT_KEY), root.to_json()?)?)
    }

    /// The first node's peer port.
    pub fn peer_port(&self) -> u16 {
        self.ports.peer()
    }

    /// A node's client, peer and admin addresses.
    pub fn addresses(&self, id: u64) -> Result<[String; 3]> {
        Ok(self.node(id)?.addresses.clone())
    }

    /// Records a node's new addresses after it has moved.
    pub fn set_addresses(&mut self, id: u64, addresses: [String; 3]) -> Result<()> {
        self.node_mut(id)?.addresses = addresses;
        Ok(())
    }

    fn node(&self, id: u64) -> Result<&LocalNode> {
        let node = self.nodes.iter().find(|node| node.id == id);
        node.with_context(|| format!("no node {id}"))
    }

    fn node_mut(&mut self, id: u64) -> Result<&mut LocalNode> {
        let node = self.nodes.iter_mut().find(|node| node.id == id);
        node.with_context(|| format!("no node {id}"))
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        for id in self.running() {
            let _already_dead = self.kill(id);
        }
    }
}
