//! The list of shapes: their names, their order, and the systems that each runs on.

use serde::Serialize;

use crate::figure::Figure;

/// One kind of load.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(into = "&'static str")]
#[expect(missing_docs, reason = "`about` describes each")]
pub enum Shape {
    Job,
    Acquire,
    AcquireRelease,
    Handover,
    Keepalive,
    Watch,
    Failover,
    Restart,
    Memory,
    Verify,
    Guard,
    Growth,
    Steady,
    Stability,
    Idle,
    Flood,
    Hold,
}

impl From<Shape> for &'static str {
    fn from(shape: Shape) -> Self {
        shape.name()
    }
}

impl Shape {
    /// All shapes, in the order in which they run.
    pub const ALL: [Self; 17] = [
        Self::Job,
        Self::Acquire,
        Self::AcquireRelease,
        Self::Handover,
        Self::Keepalive,
        Self::Watch,
        Self::Idle,
        Self::Flood,
        Self::Hold,
        Self::Failover,
        Self::Restart,
        Self::Stability,
        Self::Memory,
        Self::Verify,
        Self::Guard,
        Self::Steady,
        // `Growth` runs last, because it writes and deletes gigabytes, after which a disk may
        // stall.
        Self::Growth,
    ];

    /// The shape's name on the command line and in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Job => "job",
            Self::Acquire => "acquire",
            Self::AcquireRelease => "acquire-release",
            Self::Handover => "handover",
            Self::Keepalive => "keepalive",
            Self::Watch => "watch",
            Self::Idle => "idle",
            Self::Flood => "flood",
            Self::Hold => "hold",
            Self::Failover => "failover",
            Self::Restart => "restart",
            Self::Memory => "memory",
            Self::Verify => "verify",
            Self::Guard => "guard",
            Self::Growth => "growth",
            Self::Steady => "steady",
            Self::Stability => "stability",
        }
    }

    /// What the shape measures, in one line.
    pub fn about(self) -> &'static str {
        match self {
            Self::Job => "Workers take a new scope, write one row to PostgreSQL, and give it back",
            Self::Acquire => {
                "Clients acquire new scopes and keep them, by single and by batched calls"
            }
            Self::AcquireRelease => "Clients acquire a new scope and release it",
            Self::Handover => "Waiters pass one scope on through its queue",
            Self::Keepalive => "Sessions are renewed over streams",
            Self::Watch => "Each grant is delivered to many watchers",
            Self::Idle => "The CPU time of nodes without clients",
            Self::Flood => "One client's acquires, alone and while another floods the leader",
            Self::Hold => "The CPU time of a Python or TypeScript process that holds many grants",
            Self::Failover => "The leader is killed, paused or stopped",
            Self::Restart => "All nodes are killed and started again",
            Self::Memory => "A node's resident memory grows with held scopes",
            Self::Verify => "A resource verifies a certificate",
            Self::Guard => "Guarded and bare writes to SQLite and PostgreSQL",
            Self::Growth => "Acquire and release among more and more held scopes",
            Self::Steady => "Acquire and release for long, at 60 % of the highest rate",
            Self::Stability => "Elections and lost sessions, under a light load and without one",
        }
    }

    /// Whether a quick run includes this shape.
    pub(crate) fn is_main(self) -> bool {
        self.runs_on_etcd()
            && !matches!(
                self,
                Self::AcquireRelease | Self::Watch | Self::Idle | Self::Stability
            )
    }

    /// Whether the scorecard has one of this shape's figures.
    pub(crate) fn is_on_scorecard(self) -> bool {
        matches!(
            self,
            Self::Job | Self::Acquire | Self::Flood | Self::Hold | Self::Memory
        )
    }

    /// Whether this shape runs the Python and npm packages.
    pub(crate) fn uses_packages(self) -> bool {
        matches!(self, Self::Job | Self::Hold)
    }

    /// Whether this shape can be measured on etcd.
    pub fn runs_on_etcd(self) -> bool {
        !matches!(
            self,
            Self::Flood | Self::Hold | Self::Verify | Self::Guard | Self::Growth | Self::Steady
        )
    }

    /// Whether this shape can be measured on a lease table.
    pub(crate) fn runs_on_postgres(self) -> bool {
        matches!(self, Self::Job | Self::Acquire | Self::AcquireRelease)
    }

    /// Whether the runner repeats this shape. `Growth` repeats its own measurements, because
    /// filling its cluster takes minutes. `Steady` is one long run.
    pub(crate) fn is_repeated(self) -> bool {
        !matches!(self, Self::Growth | Self::Steady)
    }

    /// The figures that are plotted, and compared in the table of ratios.
    pub(crate) fn headlines(self) -> &'static [Figure] {
        match self {
            Self::Job => &[Figure::RATE, Figure::P50, Figure::DATABASE_CPU],
            Self::Hold => &[Figure::HOLDER_CPU],
            Self::Acquire => &[Figure::RATE, Figure::P99, Figure::SERVERS_CPU],
            Self::AcquireRelease | Self::Handover | Self::Stability => &[Figure::RATE],
            Self::Watch => &[Figure::P50, Figure::P99, Figure::SERVERS_CPU],
            Self::Idle => &[Figure::BUSIEST_CPU],
            Self::Flood => &[Figure::P99],
            Self::Keepalive => &[Figure::P50, Figure::SERVERS_CPU],
            Self::Failover => &[Figure::GAP],
            Self::Restart => &[Figure::FIRST_GRANT],
            Self::Memory => &[Figure::MEMORY],
            Self::Verify | Self::Guard => &[Figure::TIME],
            Self::Growth => &[Figure::RATE, Figure::P99],
            Self::Steady => &[],
        }
    }
}
