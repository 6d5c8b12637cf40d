//! What happens in one run, and when.

use std::ops::Range;

use epoch_core::NodeId;

use super::Millis;
use super::workers::Work;

/// Random faults begin and end between these times.
const FAULTS: Range<Millis> = 3_000..18_000;
/// The round trips and flush times that a seed picks from.
const ROUND_TRIPS: &[Millis] = &[0, 0, 0, 2, 20, 80, 150, 250];
const FLUSHES: &[Millis] = &[0, 0, 2, 2, 10, 100, 400, 1_200];

/// How slow the network and all disks are.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Pace {
    pub(super) round_trip: Millis,
    pub(super) jitter: Millis,
    pub(super) flush: Millis,
}

/// Chosen when its fault begins.
#[derive(Debug, Clone, Copy)]
pub(super) enum Target {
    Leader,
    Node(NodeId),
    /// All nodes.
    All,
    Worker(u64),
}

#[derive(Debug, Clone, Copy)]
pub(super) enum FaultKind {
    /// The process dies, and its ports close.
    Kill,
    /// The machine falls silent, and loses what it had not flushed.
    PowerCut,
    /// The disk is copied now. At the fault's end the node restarts on that copy.
    Rollback,
    /// As `Rollback`, but all nodes are restored from the newest snapshot in that copy.
    Restore,
    Pause,
    /// A thread that is about to propose loses its core for this long.
    Stall(Millis),
    /// From the other nodes, and from every second worker.
    Isolate,
    /// From this other node only.
    Cut(NodeId),
    /// Nothing that it sends to the other nodes arrives.
    Mute,
    SlowDisk(Millis),
    ClockJump(i64),
    /// For all nodes, until the next one.
    Pace(Pace),
    TransferLeader,
    /// An operator replaces it by a new node.
    Replace,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Fault {
    pub(super) at: Millis,
    pub(super) lasts: Millis,
    pub(super) kind: FaultKind,
    pub(super) target: Target,
}

impl FaultKind {
    pub(super) fn of(self, target: Target, during: Range<Millis>) -> Fault {
        Fault {
            at: during.start,
            lasts: during.end - during.start,
            kind: self,
            target,
        }
    }
}

#[derive(Debug, Clone)]
pub(super) struct Scenario {
    pub(super) seed: u64,
    pub(super) nodes: NodeId,
    pub(super) pace: Pace,
    pub(super) workers: u64,
    pub(super) work: Work,
    pub(super) faults: Vec<Fault>,
    /// The run lasts until then, and further until a new acquire has been granted.
    pub(super) ends: Millis,
    /// A session must have expired by then.
    pub(super) expiry_by: Option<Millis>,
    /// Whether a node may stop because its leader lacks what it has applied.
    pub(super) may_contradict: bool,
}

impl Scenario {
    /// Three nodes without faults, and four workers that acquire as fast as they can.
    pub(super) fn steady(pace: Pace, ends: Millis) -> Self {
        Self {
            seed: 0,
            nodes: 3,
            pace,
            workers: 4,
            work: Work {
                ttl: 10_000,
                hold: 0,
                scopes: 0,
                reads: 0,
                from: 0,
                until: Millis::MAX,
            },
            faults: Vec::new(),
            ends,
            expiry_by: None,
            may_contradict: false,
        }
    }

    pub(super) fn draw(seed: u64) -> Self {
        let random = &mut fastrand::Rng::with_seed(seed);
        let nodes = pick(random, &[3, 3, 5]);
        let workers = random.u64(2..=4);
        // Each of these is withstood only alone: see the promises.
        let rare = random.u8(0..4);
        let mut faults: Vec<_> = (0..random.u8(2..=8))
            .map(|_| draw_fault(random, nodes, workers, rare == 0))
            .collect();
        let last = match rare {
            1 => Some(FaultKind::Replace),
            2 => Some(FaultKind::ClockJump(pick(
                random,
                &[-7_200_000, -700, 700, 7_200_000],
            ))),
            _ => None,
        };
        faults.extend(last.map(|kind| Fault {
            kind,
            target: draw_node(random, nodes),
            ..draw_fault(random, nodes, workers, false)
        }));
        faults.sort_by_key(|fault| fault.at);
        let (pace, ttl) = (draw_pace(random), pick(random, &[2_000, 4_000, 10_000]));
        let scenario = Self {
            seed,
            nodes,
            pace,
            workers,
            work: Work {
                ttl,
                hold: pick(random, &[100, 300]),
                scopes: random.u64(1..=4),
                reads: 4 * (seed % 2),
                from: 0,
                until: Millis::MAX,
            },
            faults,
            ends: FAULTS.end,
            expiry_by: None,
            may_contradict: rare == 0,
        };
        // A shorter session could not even be opened and used.
        let ttl = ttl.max(scenario.commit_time() * 8);
        Self {
            work: Work {
                ttl,
                ..scenario.work
            },
            ..scenario
        }
    }

    /// A round trip and a flush, once the faults are over.
    pub(super) fn commit_time(&self) -> Millis {
        let mut paces = self.faults.iter().filter_map(|fault| match fault.kind {
            FaultKind::Pace(pace) => Some(pace),
            _ => None,
        });
        let last = paces.next_back().unwrap_or(self.pace);
        last.round_trip + last.jitter * 2 + last.flush
    }

    /// Whether acknowledged entries can be lost within one incarnation.
    pub(super) fn may_forget(&self) -> bool {
        let mut faults = self.faults.iter();
        faults.any(|fault| matches!(fault.kind, FaultKind::Rollback))
    }

    pub(super) fn has_rollback(&self) -> bool {
        let mut faults = self.faults.iter();
        faults.any(|fault| matches!(fault.kind, FaultKind::Rollback | FaultKind::Restore))
    }
}

fn pick<T: Copy>(random: &mut fastrand::Rng, choices: &[T]) -> T {
    choices[random.usize(0..choices.len())]
}

fn draw_pace(random: &mut fastrand::Rng) -> Pace {
    Pace {
        round_trip: pick(random, ROUND_TRIPS),
        jitter: pick(random, &[0, 1, 10]),
        flush: pick(random, FLUSHES),
    }
}

fn draw_node(random: &mut fastrand::Rng, nodes: NodeId) -> Target {
    match random.bool() {
        true => Target::Leader,
        false => Target::Node(random.u64(1..=nodes)),
    }
}

fn draw_fault(random: &mut fastrand::Rng, nodes: NodeId, workers: u64, rolls_back: bool) -> Fault {
    let node = draw_node(random, nodes);
    let some = pick(random, &[node, node, node, Target::All]);
    let worker = Target::Worker(random.u64(0..workers));
    let (kind, target) = match random.u8(0..13) {
        0..4 if rolls_back => (FaultKind::Rollback, some),
        0 | 4 => (FaultKind::Kill, some),
        1 => (FaultKind::PowerCut, some),
        2 | 5 => (FaultKind::Pause, some),
        12 => (FaultKind::Stall(pick(random, &[100, 3_000])), node),
        3 => (FaultKind::Isolate, node),
        6 => (FaultKind::Cut(random.u64(1..=nodes)), node),
        7 => (FaultKind::Mute, node),
        8 => (
            FaultKind::SlowDisk(pick(random, &[100, 1_000, 5_000])),
            some,
        ),
        9 => (FaultKind::Pace(draw_pace(random)), Target::All),
        10 => (FaultKind::TransferLeader, Target::Leader),
        _ => (
            pick(random, &[FaultKind::Pause, FaultKind::Isolate]),
            worker,
        ),
    };
    let longest = pick(random, &[100, 1_000, 6_000]);
    let lasts = random.u64(1..longest);
    Fault {
        at: random.u64(FAULTS.start..FAULTS.end - lasts),
        lasts,
        kind,
        target,
    }
}
