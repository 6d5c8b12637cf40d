//! Findings about slow disks and links.

use super::finding::finding;
use super::nodes::{VoterCount, voters};
use crate::v1::{Finding, Node, StatusResponse};

/// The longest round trip between voters that a cluster works with.
pub const ROUND_TRIP_MS_MAX: u64 = 400;
/// A finding is reported if a flush takes longer than this. The cluster still works, but each write
/// waits that long.
pub const FLUSH_MS_MAX: u64 = 250;
/// A flush counts as hanging once it has taken this long, which is a client's default deadline.
pub const FLUSH_HANGS_MS: u64 = 10_000;
/// If a flush takes this long, writes can time out. A write waits first for the flush that is
/// running and then for its own flush, and the two together can exceed a client's deadline.
const FLUSH_TIMES_OUT_MS: u64 = FLUSH_HANGS_MS / 2;

/// Formats a round-trip time or a flush time for people, such as `0.3 ms` or `1200 ms`.
#[must_use]
pub fn pace(time_us: Option<u64>) -> String {
    match time_us {
        None => "-".to_owned(),
        Some(us @ ..10_000) => format!("{}.{} ms", us / 1_000, us % 1_000 / 100),
        Some(us) => format!("{} ms", us / 1_000),
    }
}

/// Explains why the cluster issues no grants, if hanging disks are the cause. That is the case if
/// the leader's disk hangs, or if so many disks hang that no majority is left.
pub(super) fn outage(status: &StatusResponse) -> Option<Finding> {
    Some(finding(
        "disk_hangs",
        waits_for_disks(status, FLUSH_HANGS_MS)?,
        "check the volumes; while there is a leader, sessions are still renewed",
    ))
}

/// If grants have to wait for a disk that is too slow for a client's default deadline, this returns
/// a text that explains why they may time out.
pub(super) fn time_outs(status: &StatusResponse) -> Option<String> {
    waits_for_disks(status, FLUSH_TIMES_OUT_MS).or_else(|| waits_for_signers(status))
}

/// If every node that signs certificates has a disk that is too slow for a client's default
/// deadline, this names those nodes. Their disks matter because a node signs only what it has
/// stored.
fn waits_for_signers(status: &StatusResponse) -> Option<String> {
    let signs = |node: &&Node| !node.cannot_sign && matches!(node.state.as_str(), "up" | "behind");
    let signers: Vec<_> = voters(status).filter(signs).collect();
    let is_slow = |node: &&Node| node.flush_us >= Some(FLUSH_TIMES_OUT_MS * 1_000);
    let are_slow = !signers.is_empty() && signers.iter().all(is_slow);
    let named = signers
        .iter()
        .map(|node| format!("node {}", node.id))
        .collect::<Vec<_>>()
        .join(" or ");
    are_slow.then(|| format!("certificates wait for the disk of {named}"))
}

/// Names the disks whose flushes take `flush_ms` or longer, but only if every write has to wait for
/// at least one of those disks.
fn waits_for_disks(status: &StatusResponse, flush_ms: u64) -> Option<String> {
    let is_slow = |node: &&Node| node.flush_us >= Some(flush_ms * 1_000);
    let slow: Vec<_> = voters(status).filter(is_slow).map(|node| node.id).collect();
    // On a follower, a voter that does not answer still counts, because the leader may reach it. A
    // voter that the leader cannot reach either is marked as stalled.
    let follows = status.leader.is_some_and(|leader| leader != status.node);
    let takes_writes = |node: &&Node| match node.state.as_str() {
        _ if node.stalled => false,
        "lost" => false,
        "unheard" => follows,
        _ => !is_slow(node),
    };
    let others = VoterCount {
        reachable: voters(status).filter(takes_writes).count(),
        all: voters(status).count(),
    };
    let leader_is_slow = status.leader.is_some_and(|leader| slow.contains(&leader));
    let is_needed = leader_is_slow || !slow.is_empty() && !others.is_majority();
    let named = slow
        .iter()
        .map(|id| format!("node {id}"))
        .collect::<Vec<_>>()
        .join(" and ");
    is_needed.then(|| format!("writes wait for the disk of {named}"))
}

pub(super) fn findings(status: &StatusResponse) -> impl Iterator<Item = Finding> {
    let name = |time_us: fn(&Node) -> Option<u64>, ms_max: u64| {
        let nodes = status.nodes.iter();
        let slow = nodes.filter(|node| time_us(node) > Some(ms_max * 1_000));
        let named = slow.map(|node| format!("node {} ({})", node.id, pace(time_us(node))));
        Some(named.into_iter().collect::<Vec<_>>().join(", ")).filter(|named| !named.is_empty())
    };
    let far = name(|node| node.round_trip_us, ROUND_TRIP_MS_MAX).map(|nodes| {
        let from = status.node;
        finding(
            "link_slow",
            format!("the round trip from node {from} is over {ROUND_TRIP_MS_MAX} ms to {nodes}"),
            "check the network and the hosts' load, or move the nodes closer together",
        )
    });
    let slow = name(|node| node.flush_us, FLUSH_MS_MAX).map(|nodes| {
        finding(
            "disk_slow",
            format!("flushes are slow on {nodes}"),
            "check whether the volume is throttled or shared; until then, an election takes six \
             flushes, and sessions with a shorter TTL are lost in it",
        )
    });
    far.into_iter().chain(slow)
}
