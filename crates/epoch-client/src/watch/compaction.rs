//! Deciding whether the whole cluster has compacted the events after a cursor.

use std::sync::Arc;

use tonic::Status;

use crate::transport::endpoint::Endpoint;
use crate::transport::pool::RemoteNode;

/// How many times an unresponsive node is tried, before the client decides from the other nodes'
/// answers alone. With the pauses, these tries take about half a second for a node that is down.
const TRIES_MAX: usize = 5;

/// One pass over the nodes, started by the first `WATCH_COMPACTED`. A restarted node has only the
/// events since its restart, while others may have them all. So the events are gone only when every
/// reachable node says so.
#[derive(Debug, Default)]
pub(super) struct CompactionCheck {
    refusal: Option<Status>,
    /// The nodes that need no further try.
    settled: Vec<Endpoint>,
    /// One entry for each try that a node did not answer or could not serve.
    unserved: Vec<Endpoint>,
}

impl CompactionCheck {
    pub(super) fn compacted(&mut self, node: &RemoteNode, status: Status) {
        self.settled.push(node.endpoint.clone());
        self.refusal = Some(status);
    }

    /// Records a try on `node` that failed for another reason.
    pub(super) fn unserved(&mut self, node: &RemoteNode) {
        if self.refusal.is_some() {
            self.unserved.push(node.endpoint.clone());
            if self.tries(node) >= TRIES_MAX {
                self.settled.push(node.endpoint.clone());
            }
        }
    }

    /// Returns the node with the fewest tries among those that still need a try. Returns `None` if
    /// no pass is in progress.
    pub(super) fn next(&self, known: Vec<Arc<RemoteNode>>) -> Option<Arc<RemoteNode>> {
        self.refusal.as_ref()?;
        let left = known
            .into_iter()
            .filter(|node| !self.settled.contains(&node.endpoint));
        left.min_by_key(|node| self.tries(node))
    }

    /// The last `WATCH_COMPACTED` of this pass.
    pub(super) fn last(&self) -> Option<&Status> {
        self.refusal.as_ref()
    }

    fn tries(&self, node: &RemoteNode) -> usize {
        let tries = self.unserved.iter();
        tries.filter(|tried| **tried == node.endpoint).count()
    }
}
