//! The checks that end a test.

use std::process::Command;

use anyhow::{Result, ensure};
use serde_json::Value;

use super::setup::stdout_of;
use super::{Cluster, number, text};
use crate::binaries::binary;

impl Cluster {
    /// Checks that no running node has exited or panicked. Every test ends with this.
    pub fn unharmed(&mut self) -> Result<()> {
        self.passed = false;
        for id in self.running() {
            let is_well = self.is_running(id)? && self.log_line(id, "panicked")?.is_null();
            ensure!(is_well, "node {id} has failed: {}", self.log_tail(id));
        }
        self.passed = true;
        Ok(())
    }

    /// Checks [`unharmed`](Self::unharmed), stops all nodes, and compares the hashes of their
    /// states at the last index that all of them have.
    pub async fn stop_and_compare(&mut self) -> Result<()> {
        self.agreed().await?;
        self.unharmed()?;
        self.passed = false;
        for id in self.running() {
            self.terminate(id).await?;
        }
        let mut last = u64::MAX;
        for id in self.ids() {
            last = last.min(number(&self.inspect(id, &[])?["state"], "index")?);
        }
        let mut hashes = Vec::new();
        for id in self.ids() {
            let report = self.inspect(id, &["--index", &last.to_string()])?;
            hashes.push(text(&report["state"], "hash")?.to_owned());
        }
        hashes.dedup();
        ensure!(hashes.len() == 1, "states differ at {last}: {hashes:?}");
        self.unharmed()
    }

    /// Checks that each node has logged its leaderships with rising terms. A node that resumed an
    /// old leadership without an election would log a term twice.
    pub fn check_leaderships(&self) -> Result<()> {
        for id in self.ids() {
            let mut lines = self.log(id)?;
            lines.retain(|line| line["message"] == "leading");
            let terms = lines.iter().map(|line| number(line, "term"));
            let terms = terms.collect::<Result<Vec<_>>>()?;
            ensure!(terms.is_sorted_by(|a, b| a < b), "node {id} led {terms:?}");
        }
        Ok(())
    }

    /// The JSON report of `epochd inspect` on a stopped node. Fails if it finds damage.
    pub fn inspect(&self, id: u64, arguments: &[&str]) -> Result<Value> {
        let mut inspect = Command::new(binary("epochd")?);
        inspect.envs(self.node(id)?.environment.clone());
        inspect.args(["inspect", "--json", "--data-dir"]);
        let report = stdout_of(inspect.arg(self.folder(id)).args(arguments))?;
        Ok(serde_json::from_slice(&report)?)
    }
}
