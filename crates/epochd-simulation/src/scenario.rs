//! What happens in one run, and when.

use std::ops::Range;

use epoch_core::NodeId;
use epochd_store::DiskFault;

use crate::Millis;

/// The end of a fault that stays.
pub(crate) const NEVER: Millis = Millis::MAX;

/// What each worker does.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Work {
    pub(crate) ttl: Millis,
    /// How long it holds a grant.
    pub(crate) hold: Millis,
    /// The number of scopes that all workers share. With 0, each acquire is for a new one.
    pub(crate) scopes: u64,
    /// Reads that are sent with each acquire. From four on, the acquire shares a batch with some.
    pub(crate) reads: u64,
    /// The most record writes under one grant. None begins after `writes_until`.
    pub(crate) writes: u64,
    pub(crate) writes_until: Millis,
    /// Before and after these times it only keeps its session.
    pub(crate) from: Millis,
    pub(crate) until: Millis,
}

/// How slow the network and all disks are.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Pace {
    pub(crate) round_trip: Millis,
    pub(crate) jitter: Millis,
    pub(crate) flush: Millis,
}

/// Chosen when its fault begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    Leader,
    /// Any node but the leader.
    Follower,
    Node(NodeId),
    /// All nodes.
    All,
    Worker(u64),
    /// The fault waits for the next node that reaches this moment. Each moment sets off one fault.
    At(Moment),
}

/// When a fault does the most harm.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Moment {
    /// It has just won an election.
    Elected,
    /// It leads, and has sent an entry that it has not flushed.
    Sent,
    /// It leads, and a follower has an entry on disk that it has not flushed.
    Overtaken,
    /// It is receiving or installing a snapshot.
    Installing,
    /// It has just learned that the voters are being changed.
    Joint,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum FaultKind {
    /// The process dies, and its ports close.
    Kill,
    /// The machine falls silent, and loses what it had not flushed.
    PowerCut,
    /// The disk is copied now. At the fault's end the node restarts on that copy.
    Rollback,
    /// At the fault's end, all nodes are restored from the operator's last backup before it, or else
    /// from the newest snapshot on this disk.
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
    /// One of its connections is reset.
    ResetConnection,
    /// One of its connections carries nothing ever again.
    StallConnection,
    /// Its old connections work, but it can open no new one. An attempt fails at once, or times out.
    NoNewConnections {
        is_silent: bool,
    },
    /// A connection to another node hangs once it sends this many bytes at a time, as with a wrong MTU.
    LosesLargeWrites(usize),
    SlowDisk(Millis),
    /// No flush ends.
    HungDisk,
    /// Disk operations fail. If the node stops for that, it is started again at the fault's end.
    FailingDisk(DiskFault),
    ClockJump(i64),
    /// For all nodes, until the next one.
    Pace(Pace),
    TransferLeader,
    /// An operator replaces it by a new node.
    Replace,
    /// An operator removes it.
    Remove,
    /// An operator gives it this peer port, which it takes at its next start. That may be refused.
    Update(u16),
    /// It restarts after `epochd move`, which gives each node the peer address of the next. Only for
    /// all nodes, and once.
    Move,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Fault {
    pub(crate) at: Millis,
    pub(crate) lasts: Millis,
    pub(crate) kind: FaultKind,
    pub(crate) target: Target,
}

impl FaultKind {
    pub(crate) fn of(self, target: Target, during: Range<Millis>) -> Fault {
        Fault {
            at: during.start,
            lasts: during.end - during.start,
            kind: self,
            target,
        }
    }

    /// Whether a node with this fault can store and acknowledge no entry at all.
    pub(crate) fn disables(self) -> bool {
        use FaultKind::{FailingDisk, HungDisk, Isolate, Kill, Mute, Pause, PowerCut};
        matches!(
            self,
            Kill | PowerCut | Pause | Isolate | Mute | HungDisk | FailingDisk(_)
        )
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Scenario {
    pub(crate) seed: u64,
    pub(crate) nodes: NodeId,
    pub(crate) pace: Pace,
    /// Every second flush takes up to this much longer, so that any disk can overtake another.
    pub(crate) flush_jitter: Millis,
    /// Users of the client library.
    pub(crate) workers: u64,
    pub(crate) work: Work,
    /// Users of the whole API. With any, the cluster has permissions, and an operator who changes them.
    pub(crate) tenants: u64,
    /// Whether a client holds more scopes than one log entry may end.
    pub(crate) has_hoarder: bool,
    /// Whether a job queue opens sessions for the attempts of its tasks, and workers get a grant in one call.
    pub(crate) has_jobs: bool,
    /// Whether a proxy repeats some of the workers' calls late.
    pub(crate) has_copies: bool,
    pub(crate) faults: Vec<Fault>,
    /// The run lasts until then, and further until a new acquire has been granted. Aimed faults end by
    /// then.
    pub(crate) ends: Millis,
    /// Whether every kind of call must work again after that, and each node's status be true.
    pub(crate) is_probed: bool,
    /// How late the timers of an idle process may fire.
    pub(crate) slack: Millis,
    /// A session must have expired by then.
    pub(crate) expiry_by: Option<Millis>,
    /// Whether a node may stop because its leader lacks what it has applied.
    pub(crate) may_contradict: bool,
}

impl Scenario {
    /// Three nodes without faults, and four workers that acquire as fast as they can.
    pub(crate) fn steady(pace: Pace, ends: Millis) -> Self {
        Self {
            seed: 0,
            nodes: 3,
            pace,
            flush_jitter: 0,
            workers: 4,
            work: Work {
                ttl: 10_000,
                hold: 0,
                scopes: 0,
                reads: 0,
                writes: 0,
                writes_until: ends,
                from: 0,
                until: NEVER,
            },
            tenants: 0,
            has_hoarder: false,
            has_jobs: false,
            has_copies: false,
            faults: Vec::new(),
            ends,
            is_probed: false,
            slack: 0,
            expiry_by: None,
            may_contradict: false,
        }
    }

    /// A round trip and a flush, once the passing faults are over.
    pub(crate) fn commit_time(&self) -> Millis {
        let paces = self.faults.iter().filter_map(|fault| match fault.kind {
            FaultKind::Pace(pace) => Some((fault.at, pace)),
            _ => None,
        });
        let last = paces
            .max_by_key(|(at, _)| *at)
            .map_or(self.pace, |change| change.1);
        last.round_trip + last.jitter * 2 + last.flush + self.flush_jitter
    }

    fn has(&self, is_wanted: impl Fn(FaultKind) -> bool) -> bool {
        self.faults.iter().any(|fault| is_wanted(fault.kind))
    }

    /// Whether acknowledged entries can be lost within one incarnation.
    pub(crate) fn may_forget(&self) -> bool {
        self.has(|kind| matches!(kind, FaultKind::Rollback))
    }

    pub(crate) fn has_rollback(&self) -> bool {
        self.has(|kind| matches!(kind, FaultKind::Rollback | FaultKind::Restore))
    }

    pub(crate) fn has_move(&self) -> bool {
        self.has(|kind| matches!(kind, FaultKind::Move))
    }

    pub(crate) fn change_of_members(&self) -> Option<Fault> {
        let mut faults = self.faults.iter().copied();
        faults.find(|fault| matches!(fault.kind, FaultKind::Replace | FaultKind::Remove))
    }

    pub(crate) fn changes_members(&self) -> bool {
        self.change_of_members().is_some()
    }
}
