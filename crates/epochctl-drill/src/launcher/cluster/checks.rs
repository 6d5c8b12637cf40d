//! What the nodes' logs and folders show.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use super::LocalCluster;
use crate::launcher::command::stdout_of;

impl LocalCluster {
    /// Checks that no running node has exited or panicked.
    pub fn check_alive(&mut self) -> Result<()> {
        for id in self.running() {
            let is_well = self.is_running(id)? && self.log_line(id, "panicked")?.is_null();
            ensure!(is_well, "node {id} has failed: {}", self.log_tail(id));
        }
        Ok(())
    }

    /// Stops all nodes, and compares the hashes of their states at the last log index that every
    /// node has.
    pub async fn stop_and_compare_states(&mut self) -> Result<()> {
        for id in self.running() {
            self.terminate(id).await?;
        }
        let mut last = u64::MAX;
        for id in self.ids() {
            let index = self.inspect(id, &[])?["state"]["index"].as_u64();
            last = last.min(index.context("inspect reports no index")?);
        }
        let mut hashes = Vec::new();
        for id in self.ids() {
            let report = self.inspect(id, &["--index", &last.to_string()])?;
            let hash = report["state"]["hash"].as_str();
            hashes.push(hash.context("inspect reports no hash")?.to_owned());
        }
        hashes.dedup();
        ensure!(hashes.len() == 1, "states differ at {last}: {hashes:?}");
        Ok(())
    }

    /// Checks that each node has logged its leaderships with rising terms. A node that resumed an
    /// old leadership without an election would log a term twice.
    pub fn check_leaderships(&self) -> Result<()> {
        for id in self.ids() {
            let mut lines = self.log(id)?;
            lines.retain(|line| line["message"] == "leading");
            let terms = lines.iter().map(|line| line["term"].as_u64());
            let terms = terms.collect::<Option<Vec<_>>>().context("no term")?;
            ensure!(terms.is_sorted_by(|a, b| a < b), "node {id} led {terms:?}");
        }
        Ok(())
    }

    /// Runs `epochd inspect` on a stopped node, and returns its JSON report. Fails if the command
    /// finds damage.
    pub fn inspect(&self, id: u64, arguments: &[&str]) -> Result<Value> {
        let mut inspect = self.epochd();
        inspect.envs(self.node(id)?.environment.clone());
        inspect.args(["inspect", "--json", "--data-dir"]);
        let report = stdout_of(inspect.arg(self.folder(id)).args(arguments))?;
        Ok(serde_json::from_slice(&report)?)
    }

    /// Returns everything that a node has written to stdout and stderr, over all its starts.
    pub fn raw_log(&self, id: u64) -> Result<String> {
        Ok(fs::read_to_string(self.log_path(id))?)
    }

    /// Returns a node's log lines as JSON objects. A line that is not JSON, such as a panic
    /// message, becomes an object with that line as its `message`.
    pub fn log(&self, id: u64) -> Result<Vec<Value>> {
        let parse = |line| serde_json::from_str(line).unwrap_or(json!({ "message": line }));
        Ok(self.raw_log(id)?.lines().map(parse).collect())
    }

    /// How often a node has logged exactly `message`.
    pub fn log_count(&self, id: u64, message: &str) -> Result<usize> {
        let lines = self.log(id)?.into_iter();
        Ok(lines.filter(|line| line["message"] == message).count())
    }

    /// Returns the first log line whose message contains `part`, or null.
    pub fn log_line(&self, id: u64, part: &str) -> Result<Value> {
        let matches = |line: &Value| {
            line["message"]
                .as_str()
                .is_some_and(|message| message.contains(part))
        };
        Ok(self.log(id)?.into_iter().find(matches).unwrap_or_default())
    }

    /// The file with a node's output.
    pub fn log_path(&self, id: u64) -> PathBuf {
        self.folder(id).with_extension("log")
    }

    /// The end of a node's log, for an error message.
    pub fn log_tail(&self, id: u64) -> String {
        let log = self.raw_log(id).unwrap_or_default();
        let skipped = log.lines().count().saturating_sub(30);
        let tail: Vec<&str> = log.lines().skip(skipped).collect();
        format!("the log of node {id} ends:\n{}", tail.join("\n"))
    }
}
