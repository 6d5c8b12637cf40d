//! The settings that a node runs with. The program parses and checks them.

use std::path::PathBuf;
use std::time::Duration;

use crate::login::fetch::IssuerCredentials;
use epochd_consensus::Storage;
use epochd_consensus::timing::Timing;
use epochd_machine::TaskRetention;
use epochd_store::history::Bounds;
use reqwest::Url;

use crate::monitoring::traces::Collector;
use crate::program::Program;

/// What the program chooses for a node.
#[derive(Debug)]
pub struct NodeConfig {
    /// Heartbeats and elections.
    pub timing: Timing,
    /// Sizes of the log and snapshots.
    pub storage: Storage,
    /// Where to send traces; `None` turns them off.
    pub collector: Option<Collector>,
    /// The history of grants.
    pub history: HistorySettings,
    /// How long a task's highest attempt is kept after its last session.
    pub task_retention: TaskRetention,
    /// The credentials that this node presents to JWT issuers.
    pub issuer_credentials: Vec<IssuerCredentials>,
    /// The values of the label `rpc` in the histogram of call times.
    pub timed_calls: Vec<&'static str>,
    /// The program that the node runs in.
    pub program: &'static dyn Program,
}

/// How much history a node keeps, and who witnesses it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistorySettings {
    /// The age and the size beyond which the oldest leaves are pruned.
    pub bounds: Bounds,
    /// The URL of each witness's `add-checkpoint` endpoint.
    pub witnesses: Vec<Url>,
}

impl Default for HistorySettings {
    /// 30 days, 1 GiB and no witness.
    fn default() -> Self {
        Self {
            bounds: Bounds {
                age_ms: 30 * 86_400_000,
                bytes: 1 << 30,
            },
            witnesses: Vec::new(),
        }
    }
}

/// Where and how often a node writes backups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupSettings {
    /// The folder, which nodes may share.
    pub dir: PathBuf,
    /// The time between two backups: a whole number of seconds, at least one.
    pub interval: Duration,
    /// How many backups are kept; at least one.
    pub keep: usize,
}
