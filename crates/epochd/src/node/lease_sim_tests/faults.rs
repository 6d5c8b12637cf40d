//! The faults of a run, drawn at random.

use std::time::Duration;

use epoch_client::OpenOptions;
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::RUN_MS;
use super::cluster::CHECK_MS;

/// The kind of trouble in a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FaultPlan {
    /// A little of everything, briefly, and two partitions at most: no session may be lost. After
    /// three unanswered attempts in a row, a client has no time for a fourth.
    Calm,
    /// Nodes are partitioned from the client.
    Partitions,
    /// Leaders are deposed, and it takes time to elect the next.
    Elections,
    /// Leaders change every few seconds, and the next is elected within one: no session with a TTL
    /// of 5 s or more may be lost.
    Handovers,
    /// Leaders change all the time, nodes restart, and the client dies: its scopes must be free in
    /// time.
    Churn,
    /// The client's process or machine is paused.
    Pauses,
    /// The cluster refuses to renew: the work stalls, or somebody closes the session.
    Refusals,
    /// Single answers are late, and requests to some nodes are lost.
    Late,
    /// Nothing, but the nodes are far away: no session may be lost at round trips of up to a third
    /// of its TTL.
    Far,
    /// All of the above; also, nodes pause, messages are lost or late, and the log fails.
    Storm,
}

impl FaultPlan {
    /// Whether no session may be lost in it.
    pub(super) fn keeps_all(self) -> bool {
        matches!(self, Self::Calm | Self::Far | Self::Handovers)
    }
}

/// What a partition does to messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PartitionKind {
    /// Messages are lost.
    Loses,
    /// Messages arrive after its end.
    Holds,
    /// Connections break.
    Breaks,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    ToNode,
    ToClient,
}

/// A partition between the client and one node.
#[derive(Debug, Clone, Copy)]
pub(super) struct Partition {
    pub(super) node: usize,
    pub(super) kind: PartitionKind,
    /// Both when absent.
    pub(super) direction: Option<Direction>,
    pub(super) from_ms: u64,
    pub(super) until_ms: u64,
}

/// A time in which the client does not run.
#[derive(Debug, Clone, Copy)]
pub(super) struct ClientPause {
    pub(super) from_ms: u64,
    pub(super) until_ms: u64,
    /// The machine is suspended, and timers with it; else only the process is stopped.
    pub(super) suspended: bool,
}

#[derive(Debug, Clone)]
pub(super) struct RunFaults {
    pub(super) kind: FaultPlan,
    pub(super) nodes: usize,
    /// Whether followers forward keepalives or refuse them.
    pub(super) forwards: bool,
    pub(super) delay_ms_min: u64,
    pub(super) delay_ms_max: u64,
    pub(super) partitions: Vec<Partition>,
    /// The client's pauses, in order.
    pub(super) pauses: Vec<ClientPause>,
    pub(super) election_ms_max: u64,
    pub(super) reign_ms_min: u64,
    /// A leadership lasts up to this much longer than the minimum.
    pub(super) reign_ms_more: u64,
    pub(super) node_pause_ms_max: u64,
    /// How long it takes until a proposal is committed.
    pub(super) log_ms_max: u64,
    /// In a storm, one in so many messages is late or lost, checks fail, and so do proposals.
    pub(super) one_in: Option<u64>,
    /// One in so many answers is late.
    pub(super) late_one_in: Option<u64>,
    /// When somebody else closes one of the sessions.
    pub(super) close_ms: Option<u64>,
}

impl RunFaults {
    pub(super) fn draw(random: &mut StdRng) -> Self {
        use FaultPlan::{
            Calm, Churn, Elections, Far, Handovers, Late, Partitions, Pauses, Refusals, Storm,
        };
        let kinds = [
            Calm, Partitions, Elections, Pauses, Refusals, Late, Far, Churn, Handovers,
        ];
        let kind = *kinds.get(random.random_range(0..12)).unwrap_or(&Storm);
        let nodes = match kind {
            // With two nodes, a restart would lose what only that node had noted.
            Churn => 3,
            _ => random.random_range(2..=3),
        };
        let is = |one| kind == one || kind == Storm;
        let calm = kind == Calm;
        let partitions = match (calm, is(Partitions)) {
            (true, _) => partitions(random, nodes, 2, 800),
            (_, true) => partitions(random, nodes, 8, 8_000),
            _ if kind == Late => {
                let mut partitions = partitions(random, nodes, 8, 8_000);
                for partition in &mut partitions {
                    (partition.kind, partition.direction) =
                        (PartitionKind::Loses, Some(Direction::ToNode));
                }
                partitions
            }
            _ if kind == Churn => dead(nodes, random.random_range(1_000..6_000)),
            _ => Vec::new(),
        };
        let pauses = match (calm, is(Pauses)) {
            (true, _) => pauses(random, 2, 400),
            (_, true) => pauses(random, 4, 9_000),
            _ => Vec::new(),
        };
        let changes = is(Elections);
        let delay_ms_min = match kind {
            Far => random.random_range(20..400),
            _ => 0,
        };
        Self {
            kind,
            nodes,
            forwards: random.random_range(0..2) == 0,
            delay_ms_min,
            delay_ms_max: match kind {
                Storm => random.random_range(1..500),
                Far => delay_ms_min + 10,
                _ => random.random_range(1..30),
            },
            partitions,
            pauses,
            election_ms_max: match kind {
                Churn => 300,
                Handovers => 1_000,
                _ if changes => random.random_range(100..4_000),
                _ => 500,
            },
            reign_ms_more: match kind {
                Churn => 1_500,
                Handovers => 9_000,
                _ => 15_000,
            },
            reign_ms_min: match (calm, changes) {
                _ if kind == Churn => 500,
                _ if kind == Handovers => 1_000,
                (true, _) => 4_000,
                (_, true) => random.random_range(100..5_000),
                _ => RUN_MS,
            },
            node_pause_ms_max: match kind {
                Calm => 400,
                Storm => random.random_range(1..6_000),
                _ => 0,
            },
            log_ms_max: if kind == Storm { 600 } else { 20 },
            late_one_in: (kind == Late).then(|| random.random_range(2..6)),
            one_in: (kind == Storm).then(|| random.random_range(3..20)),
            close_ms: (is(Refusals) && random.random_range(0..2) == 0)
                .then(|| random.random_range(3_000..RUN_MS)),
        }
    }

    /// The longest round trip of a keepalive without faults: both ways, through a follower, plus
    /// the leadership check.
    fn round_trip_ms_max(&self) -> u64 {
        2 * self.delay_ms_max + 20 + CHECK_MS
    }

    /// The client's earliest start. With distant nodes it waits until there is a leader.
    pub(super) fn begin_ms(&self) -> u64 {
        if self.kind == FaultPlan::Far {
            1_000
        } else {
            0
        }
    }

    /// How many sessions the client has.
    pub(super) fn sessions(&self, random: &mut StdRng) -> u64 {
        match self.kind {
            FaultPlan::Late => random.random_range(4..=6),
            _ => random.random_range(1..=3),
        }
    }

    /// A session's options, and until when its work makes progress.
    pub(super) fn session(&self, random: &mut StdRng) -> (OpenOptions, u64) {
        let ttl_ms = match self.kind {
            FaultPlan::Calm | FaultPlan::Late => random.random_range(4_000..8_000),
            FaultPlan::Handovers => random.random_range(5_000..8_000),
            // Without forwarding, an Open takes one more round trip.
            FaultPlan::Far if self.forwards => (3 * self.round_trip_ms_max()).max(1_000),
            FaultPlan::Far => (4 * self.round_trip_ms_max()).max(1_000),
            _ => random.random_range(1_000..8_000),
        };
        let options = OpenOptions::new(Duration::from_millis(ttl_ms));
        let until_ms = random.random_range(0..RUN_MS);
        match self.kind {
            FaultPlan::Refusals | FaultPlan::Storm if random.random_range(0..3) == 0 => {
                let limit = Duration::from_millis(random.random_range(1_000..4_000));
                (options.with_stall_limit(limit), until_ms)
            }
            _ => (options, 0),
        }
    }
}

/// Partitions the client from all nodes for the rest of the run.
fn dead(nodes: usize, from_ms: u64) -> Vec<Partition> {
    let partition = |node| Partition {
        node,
        kind: PartitionKind::Loses,
        direction: None,
        from_ms,
        until_ms: RUN_MS,
    };
    (0..nodes).map(partition).collect()
}

fn partitions(random: &mut StdRng, nodes: usize, count: u64, longest_ms: u64) -> Vec<Partition> {
    let (mut partitions, directions) = (Vec::new(), [Direction::ToNode, Direction::ToClient]);
    for _ in 0..random.random_range(0..=count) {
        let from_ms = random.random_range(0..RUN_MS);
        let all = random.random_range(0..2) == 0;
        let one = random.random_range(0..nodes);
        let partition = Partition {
            node: one,
            kind: [
                PartitionKind::Loses,
                PartitionKind::Holds,
                PartitionKind::Breaks,
            ][random.random_range(0..3)],
            direction: directions.get(random.random_range(0..4)).copied(),
            from_ms,
            until_ms: from_ms + random.random_range(100..=longest_ms),
        };
        let affected = if all { 0..nodes } else { one..one + 1 };
        partitions.extend(affected.map(|node| Partition { node, ..partition }));
    }
    partitions
}

fn pauses(random: &mut StdRng, count: u64, longest_ms: u64) -> Vec<ClientPause> {
    let mut pauses = Vec::new();
    let mut from_ms = 0;
    for _ in 0..count {
        from_ms += random.random_range(500..RUN_MS / count);
        let until_ms = from_ms + random.random_range(50..=longest_ms);
        pauses.push(ClientPause {
            from_ms,
            until_ms,
            suspended: random.random_range(0..2) == 0,
        });
        from_ms = until_ms;
    }
    pauses
}
