//! What the node passes to consensus at its start.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use epoch_core::{ClusterId, Incarnation, NodeId};
use epochd_store::recovery::StorePaths;

use crate::timing::Timing;
use crate::types::Addresses;
use crate::{Dialer, Host};

/// What a node knows of its cluster before it has a log. It comes from the bootstrap file, which is
/// stored as `seed.json`, and which messages to operators call the seed.
#[derive(Debug, Clone)]
pub struct Bootstrap {
    /// The cluster.
    pub cluster_id: ClusterId,
    /// The cluster's incarnation.
    pub incarnation: Incarnation,
    /// This node.
    pub node: NodeId,
    /// The first voters, or the members at the time when this node joined. Includes this node.
    pub nodes: BTreeMap<NodeId, Addresses>,
    /// Whether this node may write the first entry of the cluster's log. A node that joined later
    /// may not.
    pub may_begin: bool,
}

/// Sizes of the log and snapshots, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Storage {
    /// Log growth after which a snapshot is taken. The default is the size of the state, but at
    /// least [`Storage::SNAPSHOT_LOG_BYTES_MIN`].
    pub snapshot_log_bytes: Option<u64>,
    /// Size of a log file.
    pub log_segment_bytes: u64,
}

impl Storage {
    /// Log growth after which a snapshot of a small state is made.
    pub const SNAPSHOT_LOG_BYTES_MIN: u64 = 64 << 20;
}

/// What [`Consensus::start`](crate::Consensus::start) needs.
#[derive(Debug)]
pub struct Config {
    /// Who this node is.
    pub bootstrap: Bootstrap,
    /// The node's data folder, which the caller has locked.
    pub paths: StorePaths,
    /// When the caller got the folder's lock, by the boot clock. The quiet second, in which a new
    /// process takes no part in Raft, is counted from that time.
    pub begun: Duration,
    /// Heartbeats and elections.
    pub timing: Timing,
    /// Sizes of the log and snapshots.
    pub storage: Storage,
    /// The callbacks into the node that runs this consensus.
    pub host: Arc<dyn Host>,
    /// Connects to the peers.
    pub dialer: Arc<dyn Dialer>,
}
