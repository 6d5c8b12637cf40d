//! The list of shapes: their names, their order, and the systems that each runs on.

use std::fmt;

use clap::ValueEnum;
use serde::Serialize;

/// One kind of load. The shapes run in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Shape {
    /// Workers take a new scope, write one row to PostgreSQL, and give the scope back.
    Job,
    /// Clients acquire new scopes and keep them, with one request for each.
    Acquire,
    /// The same through the client library, which sends concurrent calls together.
    Batch,
    /// Waiters pass one scope on through its queue.
    Handover,
    /// Sessions are renewed over streams.
    Keepalive,
    /// One client's acquires, alone and while another floods the leader.
    Flood,
    /// The CPU time of a Python or TypeScript process that holds many grants.
    Hold,
    /// The leader is killed or paused.
    Failover,
    /// All nodes are killed and started again.
    Restart,
    /// Elections and lost sessions, under a light load and without one.
    Stability,
    /// A node's resident memory for each held scope.
    Memory,
    /// Acquire and release among more and more held scopes.
    // It runs last, because it writes and deletes gigabytes, after which a disk may stall.
    Growth,
}

impl Shape {
    /// Whether this shape runs the Python and npm packages.
    pub(crate) fn uses_packages(self) -> bool {
        matches!(self, Self::Job | Self::Hold)
    }

    pub(crate) fn runs_on_etcd(self) -> bool {
        !matches!(self, Self::Flood | Self::Hold | Self::Growth)
    }

    /// Whether the runner repeats this shape. `Growth` repeats its own measurements, because
    /// filling its cluster takes minutes.
    pub(crate) fn is_repeated(self) -> bool {
        self != Self::Growth
    }
}

/// Shows the shape's name on the command line.
impl fmt::Display for Shape {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value().ok_or(fmt::Error)?;
        formatter.write_str(value.get_name())
    }
}
