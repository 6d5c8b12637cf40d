//! Logs the peers that do not answer pings, with address and cause.
//!
//! A peer is pinged ten times a second, so an outage is logged only once it has lasted a while, and
//! then at long intervals. A refusal is logged at once: it needs an operator.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use epoch_core::{NodeId, error_chain};
use parking_lot::Mutex;
use tonic::Status;

use crate::clock;
use crate::peers::outdated::OutdatedPeer;
use crate::timing::{OUTAGE_LOGGED_AFTER, OUTAGE_LOGGED_EVERY, PING_WITHIN};

const UNREACHABLE: &str =
    "a peer does not answer: check that it runs, and that this node can reach its address";
const REFUSED: &str =
    "this node and a peer do not accept each other: check the seeds and certificates of both";
const OUTDATED: &str = "a peer's version is refused: upgrade that node";

/// The text in a peer's refusal that tells this node that it was removed from the cluster.
pub(crate) const WAS_REMOVED: &str = "was removed from the cluster";
const REMOVED: &str = "this node was removed from the cluster: stop it, and delete its folder";

/// Why a ping failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PingFailure {
    #[error("{}", error_chain(.0))]
    Address(tonic::transport::Error),
    #[error("no answer within {PING_WITHIN:?}")]
    TimedOut,
    #[error("{}", root_cause(.0))]
    Unreachable(Status),
    #[error("it answers as node {0}")]
    WrongNode(NodeId),
    /// One side refuses the other's certificate, cluster or node id. The text is the peer's or the
    /// dialer's.
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Outdated(#[from] OutdatedPeer),
}

pub(crate) fn sources(status: &Status) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(status.source(), |error| (*error).source())
}

/// The text of the innermost error. The errors that wrap it only say "transport error".
fn root_cause(status: &Status) -> String {
    let root = sources(status).last();
    root.map_or_else(|| status.message().to_owned(), ToString::to_string)
}

#[derive(Debug)]
struct Outage {
    since: Duration,
    last_logged: Option<Logged>,
    /// Whether the peer has answered that this node was removed.
    is_removal: bool,
}

#[derive(Debug, Clone, Copy)]
struct Logged {
    at: Duration,
    is_refusal: bool,
}

/// The peers whose last ping failed.
#[derive(Debug, Clone)]
pub(crate) struct Outages {
    me: NodeId,
    of_peers: Arc<Mutex<BTreeMap<NodeId, Outage>>>,
}

impl Outages {
    pub(crate) fn new(me: NodeId) -> Self {
        let of_peers = Arc::default();
        Self { me, of_peers }
    }

    /// Whether a peer refuses this node because it was removed from the cluster.
    pub(crate) fn show_removal(&self) -> bool {
        self.of_peers
            .lock()
            .values()
            .any(|outage| outage.is_removal)
    }

    /// Records the result of one ping.
    pub(crate) fn record_ping(&self, peer: NodeId, address: &str, result: Result<(), PingFailure>) {
        let node = self.me;
        let now = clock::boot();
        let mut outages = self.of_peers.lock();
        let Err(failure) = result else {
            let ended = outages.remove(&peer);
            if ended.is_some_and(|outage| outage.last_logged.is_some()) {
                tracing::info!(node, peer, address, "a peer answers again");
            }
            return;
        };
        let outage = outages.entry(peer).or_insert(Outage {
            since: now,
            last_logged: None,
            is_removal: false,
        });
        outage.is_removal |=
            matches!(&failure, PingFailure::Refused(why) if why.contains(WAS_REMOVED));
        let is_refusal = matches!(
            failure,
            PingFailure::Refused(_) | PingFailure::WrongNode(_) | PingFailure::Outdated(_)
        );
        let is_due = match outage.last_logged {
            None => is_refusal || now >= outage.since + OUTAGE_LOGGED_AFTER,
            Some(last) => is_refusal && !last.is_refusal || now >= last.at + OUTAGE_LOGGED_EVERY,
        };
        if !is_due {
            return;
        }
        outage.last_logged = Some(Logged {
            at: now,
            is_refusal,
        });
        let why = failure.to_string();
        let advice = if !is_refusal {
            UNREACHABLE
        } else if outage.is_removal {
            REMOVED
        } else if matches!(failure, PingFailure::Outdated(_)) {
            OUTDATED
        } else {
            REFUSED
        };
        tracing::warn!(node, peer, address, why, "{advice}");
    }
}
