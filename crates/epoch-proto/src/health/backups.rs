//! The finding about scheduled backups.

use super::finding::finding;
use crate::duration;
use crate::v1::{Finding, Node, StatusResponse};

/// Returns one finding for all nodes, because they may share a backup folder.
pub(super) fn findings(status: &StatusResponse) -> Option<Finding> {
    let name = |node: &Node| {
        let age = match node.overdue_backup?.age_s {
            Some(age_s) => format!("the newest is {} old", duration::rough(age_s)),
            None => "there is none".to_owned(),
        };
        Some(format!("node {} ({age})", node.id))
    };
    let named: Vec<_> = status.nodes.iter().filter_map(name).collect();
    (!named.is_empty()).then(|| {
        finding(
            "backup_too_old",
            format!("the scheduled backup is overdue on {}", named.join(", ")),
            "check the backup folder's space, permissions and mount; the node's log has the cause. \
             Meanwhile: `epochctl backup save FILE`",
        )
    })
}
