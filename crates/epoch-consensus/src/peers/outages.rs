//! Logs the peers that do not answer pings, with address and cause.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use epoch_core::NodeId;

use crate::clock;
use crate::timing::{OUTAGE_LOGGED_AFTER, OUTAGE_LOGGED_EVERY};

const UNREACHABLE: &str =
    "a peer does not answer: check that it runs, and that this node can reach its address";
const REFUSED: &str =
    "this node and a peer do not accept each other: check the seeds and certificates of both";

/// Part of a peer's refusal of a removed node.
pub(crate) const WAS_REMOVED: &str = "was removed from the cluster";
const REMOVED: &str = "this node was removed from the cluster: stop it, and delete its folder";

/// Why a ping failed.
#[derive(Debug)]
pub(crate) enum PingFailure {
    /// No connection, or no answer in time.
    Unreachable(String),
    /// One side refuses the other's certificate, cluster or node id.
    Refused(String),
}

#[derive(Debug)]
struct Outage {
    since: Duration,
    /// When it was last logged, and whether as a refusal.
    reported: Option<(Duration, bool)>,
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

    /// Records the result of one ping.
    pub(crate) fn pinged(&self, peer: NodeId, address: &str, result: Result<(), PingFailure>) {
        let (node, now) = (self.me, clock::boot());
        let mut outages = self.of_peers.lock().unwrap_or_else(PoisonError::into_inner);
        let Err(failure) = result else {
            if outages.remove(&peer).and_then(|it| it.reported).is_some() {
                tracing::info!(node, peer, address, "a peer answers again");
            }
            return;
        };
        let outage = outages.entry(peer).or_insert(Outage {
            since: now,
            reported: None,
        });
        let is_refusal = matches!(failure, PingFailure::Refused(_));
        let is_due = match outage.reported {
            None => is_refusal || now >= outage.since + OUTAGE_LOGGED_AFTER,
            Some((at, as_refusal)) => is_refusal && !as_refusal || now >= at + OUTAGE_LOGGED_EVERY,
        };
        if !is_due {
            return;
        }
        outage.reported = Some((now, is_refusal));
        let (why, advice) = match failure {
            PingFailure::Unreachable(why) => (why, UNREACHABLE),
            PingFailure::Refused(why) if why.contains(WAS_REMOVED) => (why, REMOVED),
            PingFailure::Refused(why) => (why, REFUSED),
        };
        tracing::warn!(node, peer, address, why, "{advice}");
    }
}
