//! The node's work on the history of grants. No grant waits for any of it.
//!
//! | File | Holds |
//! | --- | --- |
//! | `shared.rs` | The store with its threads, and what else the tasks below share. |
//! | `upkeep.rs` | Pruning it, and looking for damage. |
//! | `peers.rs` | Fetching the leaves that this node lacks, and answering peers. |
//! | `checkpoints.rs`, `witness.rs` | Having a majority sign its root, and witnesses cosign it. |
//! | `rollbacks.rs`, `lost_periods.rs` | The file of the periods that rollbacks erased; learning of them. |
//!
//! Messages and the API call the history's leaves "entries".

mod checkpoints;
mod lost_periods;
mod peers;
mod rollbacks;
pub(crate) mod shared;
mod upkeep;
mod witness;

use std::sync::Arc;

use epoch_proto::raft::HistoryFinding;
use epoch_proto::v1;
use futures::future::join_all;

pub use self::peers::HistoryServer;
pub use self::rollbacks::check_rollbacks_file;
use crate::node::Node;

impl Node {
    pub(crate) fn history_status(&self) -> Option<v1::HistoryStatus> {
        let state = self.state.read();
        let report = self.history.store.report();
        Some(v1::HistoryStatus {
            entries: state.history()?.size(),
            since_ms: report.since_ms.unwrap_or(state.now_ms()),
            bytes: report.bytes,
            bytes_max: self.history.settings.bounds.bytes,
            full: report.is_full,
            fetching: self.history.is_fetching(),
        })
    }

    /// Sets or clears a finding, which every node's status then shows.
    fn report_history(&self, key: (&'static str, usize), problem: Option<String>, action: &str) {
        let mut findings = self.history.findings.lock();
        let was_known = findings.remove(&key).is_some();
        if let Some(problem) = problem {
            let problem = format!("the history of node {} {problem}", self.id);
            if !was_known {
                tracing::warn!("{problem}");
            }
            let kind = key.0.to_owned();
            let action = action.to_owned();
            findings.insert(
                key,
                HistoryFinding {
                    kind,
                    problem,
                    action,
                },
            );
        }
        self.metrics.history_findings.set(findings.len() as f64);
        self.consensus
            .set_history_findings(findings.values().cloned().collect());
    }
}

/// Runs all of the history's background tasks. Never returns.
pub(crate) async fn run(node: Arc<Node>) {
    let witnesses = node.history.settings.witnesses.iter().enumerate();
    tokio::join!(
        upkeep::tend(&node),
        upkeep::scrub(&node),
        peers::fetch(&node),
        checkpoints::run(&node),
        join_all(witnesses.map(|(number, url)| witness::run(&node, number, url))),
    );
}
