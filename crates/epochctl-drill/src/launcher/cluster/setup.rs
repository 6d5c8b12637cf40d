//! This module creates the nodes' folders, with `init`, `restore` or `join`.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};
use tempfile::TempDir;

use super::{LocalCluster, LocalNode, ROOT_KEY};
use crate::launcher::command::{launched, stdout_of};
use crate::launcher::ports::Ports;

/// The most nodes that get addresses. This is one more than the most nodes that a cluster accepts.
const NODES_MAX: u16 = 10;
/// A block of ports has room for this many nodes. Further nodes get another loopback address.
const NODES_PER_HOST: u16 = 5;
const FOLDER_PREFIX: &str = "epochd-local-";

impl LocalCluster {
    /// Creates an empty folder, and claims ports for `count` nodes of the program `epochd`.
    pub fn empty(epochd: &Path, count: u16) -> Result<Self> {
        let folder = TempDir::with_prefix(FOLDER_PREFIX);
        let folder = folder.context("no temporary folder: check TMPDIR")?;
        Self::empty_in(folder, epochd, count)
    }

    fn empty_in(folder: TempDir, epochd: &Path, count: u16) -> Result<Self> {
        let mut cluster = Self {
            epochd: epochd.to_owned(),
            folder,
            ports: Ports::claim()?,
            arguments: Vec::new(),
            launcher: Vec::new(),
            nodes: Vec::new(),
        };
        for slot in 0..count {
            cluster.add_node(u64::from(slot) + 1, cluster.addresses_at(slot));
        }
        Ok(cluster)
    }

    /// Bootstraps up to five nodes with `epochd init` and these extra arguments. It does not start
    /// the nodes. The cluster is open, unless the arguments have `--operator`.
    pub fn init(epochd: &Path, count: u16, arguments: &[&str]) -> Result<Self> {
        Self::empty(epochd, count)?.bootstrapped(arguments)
    }

    /// Like [`init`](Self::init) without extra arguments, but in a new folder under `parent`.
    pub fn init_in(parent: &Path, epochd: &Path, count: u16) -> Result<Self> {
        let folder = TempDir::with_prefix_in(FOLDER_PREFIX, parent)?;
        Self::empty_in(folder, epochd, count)?.bootstrapped(&[])
    }

    fn bootstrapped(self, arguments: &[&str]) -> Result<Self> {
        let mut init = self.epochd();
        init.args(["init", "--nodes", &self.nodes.len().to_string(), "--out"]);
        init.arg(self.path()).args(self.ports.arguments());
        if !has_flag(arguments, "--operator") && self.demands_choices()? {
            init.arg("--open");
        }
        stdout_of(init.args(arguments)).context("epochd init")?;
        Ok(self)
    }

    /// Whether the program must be told to make an open cluster, and to keep a backup's tokens. The
    /// upgrade tests and the bench also launch 0.2.0, which refuses those flags.
    fn demands_choices(&self) -> Result<bool> {
        let help = stdout_of(self.epochd().args(["init", "--help"])).context("epochd init")?;
        Ok(String::from_utf8_lossy(&help).contains("--open"))
    }

    /// Restores a backup of this cluster, with its tokens, into a second cluster, and starts no node.
    /// The clocks of the restore and of the new nodes are off by `skew_ms`.
    pub fn restored(&self, backup: &Path, skew_ms: i64) -> Result<Self> {
        self.restored_with(backup, skew_ms, &[])
    }

    /// Like [`restored`](Self::restored), with further flags for `epochd restore`.
    pub fn restored_with(&self, backup: &Path, skew_ms: i64, flags: &[&str]) -> Result<Self> {
        let empty = Self::empty(&self.epochd, u16::try_from(self.nodes.len())?)?;
        self.restored_into(empty, backup, skew_ms, flags)
    }

    /// Kills the nodes, and replaces them by a restore of `backup` at the same addresses. It starts
    /// no node. The clocks are off as in [`restored`](Self::restored).
    pub fn restore_in_place(&mut self, backup: &Path, skew_ms: i64) -> Result<()> {
        self.kill_all()?;
        let mut empty = Self::empty(&self.epochd, 0)?;
        for node in &self.nodes {
            empty.add_node(node.id, node.addresses.clone());
        }
        let mut restored = self.restored_into(empty, backup, skew_ms, &[])?;
        std::mem::swap(&mut restored.ports, &mut self.ports);
        *self = restored;
        Ok(())
    }

    fn restored_into(
        &self,
        mut restored: Self,
        backup: &Path,
        skew_ms: i64,
        flags: &[&str],
    ) -> Result<Self> {
        restored.make_bendable()?;
        let root = self.path().join(ROOT_KEY);
        let mut restore = self.epochd();
        restore.envs(restored.node(1)?.environment.clone());
        restore
            .arg("restore")
            .arg(backup)
            .args(flags)
            .arg("--root-key")
            .arg(&root);
        if !has_flag(flags, "--drop-") && self.demands_choices()? {
            restore.arg("--drop-tokens=none");
        }
        for id in restored.ids() {
            restored.bend(id, skew_ms)?;
            restore.arg(format!("--node={id}={}", restored.addresses(id)?.join(",")));
        }
        stdout_of(restore.arg("--out").arg(restored.path()))?;
        fs::copy(root, restored.path().join(ROOT_KEY))?;
        Ok(restored)
    }

    /// The addresses for one more node.
    pub fn free_addresses(&self) -> Result<[String; 3]> {
        let mut slots = (0..NODES_MAX).map(|slot| self.addresses_at(slot));
        let free = slots.find(|slot| self.nodes.iter().all(|node| node.addresses != *slot));
        free.context("no ports for another node")
    }

    /// Creates the folder of a learner at [`free_addresses`](Self::free_addresses), with
    /// `epochd join`. Does not start it.
    pub fn join_as(&mut self, id: u64, token: &str) -> Result<()> {
        let mut join = self.epochd();
        join.args(["join", token, "--data-dir"])
            .arg(self.folder(id));
        join.arg("--peer-ca-cert")
            .arg(self.path().join("peer-ca.pem"));
        join.arg("--peer-ca-key")
            .arg(self.path().join("peer-ca-key.pem"));
        stdout_of(&mut join).context("epochd join")?;
        self.add_node(id, self.free_addresses()?);
        Ok(())
    }

    /// Adds a node whose folder exists.
    pub fn add_node(&mut self, id: u64, addresses: [String; 3]) {
        self.nodes.push(LocalNode {
            id,
            first_id: id,
            addresses,
            environment: Vec::new(),
            process: None,
        });
    }

    /// Records that the process and the folder of node `old` are now those of node `new`.
    pub fn renumber(&mut self, old: u64, new: u64) -> Result<()> {
        self.node_mut(old)?.id = new;
        Ok(())
    }

    /// Stops a removed member, and drops it from this cluster.
    pub async fn forget(&mut self, id: u64) -> Result<()> {
        if self.is_running(id)? {
            self.terminate(id).await?;
        }
        self.nodes.retain(|node| node.id != id);
        Ok(())
    }

    /// Builds a command for the `epochd` program, without this process's `EPOCHD_*` settings. On an
    /// operator's machine, those settings may name a real node's folder, files and addresses.
    pub(super) fn epochd(&self) -> Command {
        let mut command = launched(&self.launcher, &self.epochd);
        for (name, _) in std::env::vars_os() {
            let is_setting = name.as_encoded_bytes().starts_with(b"EPOCHD_");
            if is_setting && name != epoch_lab::planted::VARIABLE || name == "NOTIFY_SOCKET" {
                command.env_remove(name);
            }
        }
        command
    }

    fn addresses_at(&self, slot: u16) -> [String; 3] {
        let first = [self.ports.client(), self.ports.peer(), self.ports.admin()];
        let host = slot / NODES_PER_HOST;
        first.map(|first| format!("127.0.{host}.1:{}", first + slot % NODES_PER_HOST))
    }
}

fn has_flag(arguments: &[&str], start: &str) -> bool {
    arguments.iter().any(|word| word.starts_with(start))
}
