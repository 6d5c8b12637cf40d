//! What each update of a page says about itself: for whom, where and when it was read.

use epoch_core::{NodeId, Principal};
use epoch_proto::{health, v1};

use crate::ui::text;

/// The circumstances of one update. `reading.html` passes them to the page's script.
#[derive(Debug)]
pub(crate) struct Reading {
    /// The viewer's name; empty in a cluster without permissions.
    pub(crate) viewer: String,
    pub(crate) node: NodeId,
    pub(crate) time: String,
    /// Why the node's state may lack the cluster's latest changes, if the node knows a reason.
    pub(crate) doubt: Option<&'static str>,
}

impl Reading {
    pub(crate) fn new(
        viewer: Option<&Principal>,
        status: &v1::StatusResponse,
        now_ms: u64,
    ) -> Self {
        Self {
            viewer: viewer_name(viewer),
            node: status.node,
            time: text::time(now_ms),
            doubt: doubt(status),
        }
    }
}

/// The name in the page's header. It is never shortened, because the script compares it.
pub(crate) fn viewer_name(viewer: Option<&Principal>) -> String {
    viewer.map_or_else(String::new, |who| text::whole(who.as_str()))
}

fn doubt(status: &v1::StatusResponse) -> Option<&'static str> {
    let state = |id| {
        let node = status.nodes.iter().find(|node| node.id == id);
        node.map(|node| node.state.as_str())
    };
    let health::VoterCount { reachable, all } = health::VoterCount::of(status);
    match status.leader {
        None => Some("has no leader"),
        Some(leader) if state(leader) == Some("unheard") => Some("does not reach its leader"),
        Some(_) if reachable * 2 <= all => Some("does not reach a majority"),
        Some(_) if state(status.node) != Some("up") => Some("has not caught up with its leader"),
        Some(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_that_keeps_up_with_a_leader_and_a_majority_has_no_doubt() {
        let of_node_1 = |leader, states: [&str; 3]| {
            let nodes = (1..).zip(states).map(|(id, state)| v1::Node {
                id,
                state: state.to_owned(),
                ..v1::Node::default()
            });
            let status = v1::StatusResponse {
                node: 1,
                leader,
                nodes: nodes.collect(),
                ..v1::StatusResponse::default()
            };
            doubt(&status).unwrap_or_default()
        };
        assert_eq!(of_node_1(Some(2), ["up", "up", "unheard"]), "");
        assert_eq!(of_node_1(None, ["up"; 3]), "has no leader");
        assert!(of_node_1(Some(2), ["up", "unheard", "up"]).ends_with("reach its leader"));
        assert!(of_node_1(Some(1), ["up", "unheard", "unheard"]).ends_with("a majority"));
        assert!(of_node_1(Some(2), ["behind", "up", "up"]).contains("caught up"));
    }
}
