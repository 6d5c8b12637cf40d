//! Findings about the room on the nodes' disks.

use super::finding::finding;
use crate::rough_size;
use crate::v1::{DiskSpace, Finding, Node, StatusResponse};

/// Returns one finding for each kind of disk, because the nodes' disks tend to fill up together.
pub(super) fn findings(status: &StatusResponse) -> impl Iterator<Item = Finding> {
    let data = nearly_full(status, "data").map(|problem| {
        let action = "free some space or enlarge it: a node exits when its disk is full";
        finding("disk_nearly_full", problem, action)
    });
    let backup = nearly_full(status, "backup").map(|problem| {
        let action = "free some space, enlarge it, or lower `--backup-keep`";
        finding("backup_disk_nearly_full", problem, action)
    });
    data.into_iter().chain(backup)
}

fn nearly_full(status: &StatusResponse, disk: &str) -> Option<String> {
    let is_low = |space: &&DiskSpace| space.disk == disk && space.free_bytes < space.wanted_bytes;
    let name = |node: &Node| {
        let free = rough_size(node.disks.iter().find(is_low)?.free_bytes);
        Some(format!("node {} ({free} free)", node.id))
    };
    let named = status
        .nodes
        .iter()
        .filter_map(name)
        .collect::<Vec<_>>()
        .join(", ");
    (!named.is_empty()).then(|| format!("the {disk} disk is nearly full on {named}"))
}
