//! Writes the log's first entry, which names the voters.
//!
//! Invariant: that entry has the same log id and contents on every node. So several nodes may write
//! it at once, and their logs still match.
//!
//! openraft refuses to initialize the log once this node has voted. If the first candidate then fails
//! before it has sent the entry, the nodes that voted for it could never campaign. So on such a node,
//! this module passes the entry to openraft as if a leader had sent it.

use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;

use crate::Consensus;
use crate::type_config::LogEntry;
use crate::types::{LogId, NOBODY, Vote};

impl Consensus {
    pub(super) async fn initialize(&self) {
        let voters = self.bootstrap.nodes.clone();
        let term = self.view_now().term;
        let written = if term == 0 {
            self.raft.initialize(voters).await.is_ok()
        } else {
            let first = LogEntry {
                log_id: LogId::default(),
                payload: EntryPayload::Membership(voters.into()),
            };
            let request = AppendEntriesRequest {
                vote: Vote::new_committed(term.saturating_add(1), NOBODY),
                prev_log_id: None,
                entries: vec![first],
                leader_commit: None,
            };
            let answer = self.raft.append_entries(request).await;
            answer.is_ok_and(|response| response.is_success())
        };
        // If nothing was written, another node was first, and its entries will arrive by
        // replication.
        if written {
            tracing::info!("cluster initialized");
        }
    }
}
