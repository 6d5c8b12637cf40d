//! Findings about the members.

use super::finding::finding;
use crate::v1::{Finding, Node, StatusResponse};

/// How many voters the responding node reaches, itself included.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VoterCount {
    /// The voters that answer and may vote.
    pub reachable: usize,
    /// All voters.
    pub all: usize,
}

impl VoterCount {
    /// Counts the voters in a status.
    #[must_use]
    pub fn of(status: &StatusResponse) -> Self {
        let reachable =
            voters(status).filter(|node| !matches!(node.state.as_str(), "unheard" | "lost"));
        Self {
            reachable: reachable.count(),
            all: voters(status).count(),
        }
    }

    pub(super) fn is_majority(self) -> bool {
        self.reachable * 2 > self.all
    }
}

pub(super) fn is_voter(node: &Node) -> bool {
    node.role != "learner"
}

pub(super) fn voters(status: &StatusResponse) -> impl Iterator<Item = &Node> {
    status.nodes.iter().filter(|node| is_voter(node))
}

/// Returns true unless the responding node knows a reason why an acquire through it would fail.
pub(super) fn takes_acquires(status: &StatusResponse) -> bool {
    status.not_ready.is_none() || status.forwards()
}

pub(super) fn is_unheard(status: &StatusResponse, id: u64) -> bool {
    voters(status).any(|node| node.id == id && node.state == "unheard")
}

fn is_self_lost(status: &StatusResponse) -> bool {
    voters(status).any(|node| node.id == status.node && node.state == "lost")
}

fn lacks_majority(status: &StatusResponse) -> bool {
    status.leader.is_none() && !VoterCount::of(status).is_majority()
}

/// If the state of the members keeps the cluster from issuing grants, this returns the explanation.
pub(super) fn outage(status: &StatusResponse) -> Option<Finding> {
    if is_self_lost(status) {
        return Some(finding(
            "node_lost",
            "this node's disk was wiped or rolled back",
            format!("ask another node, and {}", replace(status.node)),
        ));
    }
    lacks_majority(status).then(|| no_majority(status))
}

fn no_majority(status: &StatusResponse) -> Finding {
    let intact = voters(status).filter(|node| node.state != "lost");
    if intact.count() * 2 <= voters(status).count() {
        return finding(
            "no_majority",
            "too many voters have lost their disks, so no majority is left",
            "unless their data folders can be mounted again, restore a backup: `epochd restore \
             --help`",
        );
    }
    let down = voters(status).filter(|node| node.state == "unheard");
    let down: Vec<_> = down
        .map(|node| format!("node {} ({})", node.id, node.peer))
        .collect();
    finding(
        "no_majority",
        "a majority of the voters is down or out of reach",
        format!(
            "start {}, or check the network; if they run, ask them whether this node was removed",
            down.join(" and ")
        ),
    )
}

/// Returns one finding for each member that is not up, unless [`outage`] already reports that
/// member.
pub(super) fn findings(status: &StatusResponse) -> Vec<Finding> {
    if is_self_lost(status) {
        // The responding node is in the state "lost". Its peers ignore it, so it knows nothing
        // about them.
        return Vec::new();
    }
    // Without a majority no node can be replaced, so a lost one gets no advice of its own either.
    let is_covered = |node: &Node| {
        let is_absent = matches!(node.state.as_str(), "unheard" | "empty" | "lost");
        lacks_majority(status) && is_voter(node) && is_absent
    };
    let others = status.nodes.iter().filter(|node| !is_covered(node));
    let connections = status.nodes.iter().filter_map(connections_of);
    let removals = status.half_removed.iter().copied().map(half_removed);
    others
        .filter_map(of_node)
        .chain(connections)
        .chain(broken_links(status))
        .chain(status.nodes.iter().filter_map(moving))
        .chain(removals)
        .collect()
}

fn half_removed(id: u64) -> Finding {
    finding(
        "node_half_removed",
        format!("node {id} is no longer a member, but its keys are still trusted"),
        format!("finish its removal: `epochctl member remove {id}`"),
    )
}

fn moving(node: &Node) -> Option<Finding> {
    let recorded = node.recorded_addresses.as_ref()?;
    let id = node.id;
    let in_use = format!("{},{},{}", node.client, node.peer, node.admin);
    Some(finding(
        "node_moving",
        format!("node {id} does not run with its recorded addresses, {recorded}"),
        format!(
            "after `member update`, restart it, or undo that: `epochctl member update {id} \
             {in_use}`; after `epochd move`, start the other nodes, and check that they reach it"
        ),
    ))
}

fn connections_of(node: &Node) -> Option<Finding> {
    let peers = node
        .cannot_connect
        .iter()
        .map(|peer| format!("node {peer}"));
    let peers = Some(peers.into_iter().collect::<Vec<_>>().join(" and "))
        .filter(|names| !names.is_empty())?;
    Some(finding(
        "cannot_connect",
        format!(
            "node {} can open no new connection to {peers}, and has only its old ones",
            node.id
        ),
        "check that host's firewall, name servers and open files; restart no node before that",
    ))
}

fn broken_links(status: &StatusResponse) -> Option<Finding> {
    let links = status.nodes.iter().flat_map(|node| {
        let unreached = node.cannot_reach.iter();
        unreached.map(|voter| format!("node {} does not reach node {voter}", node.id))
    });
    let problem = links.into_iter().collect::<Vec<_>>().join(", ");
    let action = "stop no node; check their firewalls and name servers. Their logs have the cause";
    (!problem.is_empty()).then(|| finding("link_down", problem, action))
}

fn of_node(node: &Node) -> Option<Finding> {
    let id = node.id;
    let give_up = match is_voter(node) {
        true => replace(id),
        false => format!("remove it: `epochctl member remove {id}`"),
    };
    Some(match node.state.as_str() {
        "up" => return None,
        "unheard" => finding(
            "node_unheard",
            format!("node {id} ({}) does not answer", node.peer),
            format!("start it or fix the network; if its host is gone, {give_up}"),
        ),
        "lost" => finding(
            "node_lost",
            format!("the disk of node {id} was wiped or rolled back"),
            give_up,
        ),
        "stalled" => finding(
            "node_stalled",
            format!(
                "node {id} is behind or cut off from the leader, and has made no progress for 10 s"
            ),
            "stop no other node; the leader's log says why",
        ),
        "empty" => finding(
            "node_empty",
            format!("node {id} has no log yet"),
            "stop no other node until it has caught up",
        ),
        "behind" => finding(
            "node_behind",
            format!("node {id} is behind the leader"),
            "stop no other node until it has caught up",
        ),
        newer => finding(
            "node_state",
            format!("node {id} is {newer}"),
            "read its log",
        ),
    })
}

fn replace(id: u64) -> String {
    format!("replace node {id}: `epochctl cluster form --replace`, or `epochctl member replace`")
}
