//! Finds out whether a node that has no leader was removed from its cluster.
//!
//! The leader stops replicating to a node that it removes, so that node still counts the others as its
//! peers, and reports them as down. Only those peers know of the removal.

use epoch_client::Endpoint;
use epoch_core::Reason;
use epoch_proto::{health, v1};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::view::{LEADER_ANSWERS_WITHIN, best_view, endpoint_at, without_retries};
use crate::args::Globals;
use crate::exit::{CliError, CliResult};
use crate::output::joined;

/// A node's removal, as the leader of its former cluster confirms it.
#[derive(Debug)]
pub(super) struct Removal {
    node: u64,
    members: Vec<v1::Node>,
    /// The members' client addresses, as a value for `--endpoints`.
    endpoints: String,
}

impl Removal {
    /// If the node of `status` has no leader, asks its peers whether it was removed.
    pub(super) async fn of(cli: &Globals, status: &v1::StatusResponse) -> Option<Self> {
        if status.leader.is_some() {
            return None;
        }
        let address = |node: &v1::Node| endpoint_at(cli, &node.client);
        let mut views = JoinSet::new();
        for peer in status.nodes.iter().filter(|node| node.id != status.node) {
            let endpoint = address(peer).parse::<Endpoint>().ok();
            if let Some(client) = endpoint.and_then(|endpoint| cli.connect([endpoint]).ok()) {
                views.spawn(timeout(LEADER_ANSWERS_WITHIN, async move {
                    without_retries(&client).await.ok()?.leader?;
                    client.find_leader().await;
                    without_retries(&client).await.ok()
                }));
            }
        }
        while let Some(view) = views.join_next().await {
            if let Ok(Ok(Some(view))) = view
                && shows_removal(&view, status)
            {
                return Some(Self {
                    node: status.node,
                    endpoints: joined(view.nodes.iter().map(address), ","),
                    members: view.nodes,
                });
            }
        }
        None
    }

    fn finding(&self) -> v1::Finding {
        v1::Finding {
            kind: "node_removed".to_owned(),
            problem: format!("node {} was removed from the cluster", self.node),
            action: format!(
                "stop it, leave it off, and use the members: `--endpoints {}`",
                self.endpoints
            ),
        }
    }

    /// Replaces the removed node's outdated view of its peers in `status` by the leader's view.
    pub(super) fn correct(self, status: &mut v1::StatusResponse) {
        let finding = self.finding();
        status.not_ready = Some(finding.problem.clone());
        status.health = Some(v1::Health {
            findings: vec![finding],
            ..health::assess(status)
        });
        status.nodes = self.members;
        status.clock = None;
    }

    fn into_error(self) -> CliError {
        let finding = self.finding();
        CliError::refused(Reason::NoLeader, finding.problem).with_next_step(finding.action)
    }

    /// Fails if the status is from a removed node.
    pub(super) async fn refuse(cli: &Globals, status: &v1::StatusResponse) -> CliResult {
        let removal = Self::of(cli, status).await;
        removal.map_or(Ok(()), |removal| Err(removal.into_error()))
    }
}

/// Whether the peer's status `view` proves that a node was removed. `of` is that node's own status. The
/// peer must be the leader, because a follower may not know a new member yet. The cluster ids are
/// compared because the peer's address may belong to another cluster by now.
fn shows_removal(view: &v1::StatusResponse, of: &v1::StatusResponse) -> bool {
    (&view.cluster_id, &view.incarnation) == (&of.cluster_id, &of.incarnation)
        && view.leader == Some(view.node)
        && view.applied >= of.applied
        && view.nodes.iter().all(|node| node.id != of.node)
}

/// If a command found no leader because its endpoint is a removed node, replaces `error` by one that
/// says so.
pub(crate) async fn blame_removed_node(cli: &Globals, error: CliError) -> CliError {
    if error.reason == Reason::NoLeader.as_str()
        && let Ok(Ok(status)) = timeout(LEADER_ANSWERS_WITHIN, best_view(cli)).await
        && let Some(removal) = Removal::of(cli, &status).await
    {
        return removal.into_error().with_code(error.code);
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_leader_of_the_same_cluster_can_show_a_removal() {
        let status = |node, leader, members: &[u64]| v1::StatusResponse {
            node,
            leader,
            applied: 7,
            nodes: members
                .iter()
                .map(|&id| v1::Node {
                    id,
                    ..v1::Node::default()
                })
                .collect(),
            ..v1::StatusResponse::default()
        };
        let removed = status(3, None, &[1, 2, 3]);
        let shows = |change: fn(&mut v1::StatusResponse)| {
            let mut view = status(1, Some(1), &[1, 2]);
            change(&mut view);
            shows_removal(&view, &removed)
        };
        assert!(shows(|_| {}));
        assert!(!shows(|view| view.nodes[1].id = 3), "it is only cut off");
        assert!(!shows(|view| view.leader = Some(2)));
        assert!(!shows(|view| view.applied = 6));
        assert!(!shows(|view| view.cluster_id = "other".to_owned()));
        assert!(!shows(|view| view.incarnation = "other".to_owned()));
    }
}
