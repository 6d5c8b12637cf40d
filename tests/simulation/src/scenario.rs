//! What happens in one run, and when.

use std::ops::Range;

use epoch_core::NodeId;
use epochd_store::DiskFault;

use crate::Millis;

/// The end time of a lasting fault.
pub(crate) const NEVER: Millis = Millis::MAX;

/// What each worker does.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Work {
    pub(crate) ttl: Millis,
    /// How long the worker holds a grant.
    pub(crate) hold: Millis,
    /// The number of scopes that all workers share. With 0, each acquire is for a new scope.
    pub(crate) scopes: u64,
    /// The number of sessions in which the worker works at once.
    pub(crate) sessions: u64,
    /// Whether most acquires are for overlapping sets of the shared scopes. Then `hold` is an
    /// average, some waits are cancelled, and every second session uses a lock delay.
    pub(crate) has_sets: bool,
    /// The number of reads that are sent with each acquire. With four or more, the acquire shares a
    /// batch with some of them.
    pub(crate) reads: u64,
    /// The most record writes under one grant. No write begins after `writes_until`.
    pub(crate) writes: u64,
    pub(crate) writes_until: Millis,
    /// Before `from` and after `until`, the worker only keeps its session alive.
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

/// The machines that a fault hits. They are chosen when the fault begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    Leader,
    /// Any node but the leader.
    Follower,
    Node(NodeId),
    /// All nodes.
    All,
    Worker(u64),
    /// A process of `steps.rs`: the engine is 0, and its step workers follow.
    StepWorker(u64),
    /// The fault waits for the next node that reaches this moment. Each moment triggers one fault.
    At(Moment),
}

/// A moment at which a fault on a node does the most harm.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Moment {
    /// The node has just won an election.
    Elected,
    /// The node leads, and has sent an entry that it has not flushed.
    Sent,
    /// The node leads, and a follower has flushed an entry that the leader has not flushed.
    Overtaken,
    /// The node is receiving or installing a snapshot.
    Installing,
    /// The node has just learned that the voters are being changed.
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
    /// At the fault's end, all nodes are restored from the operator's last backup before the fault.
    /// Without such a backup, they are restored from the newest snapshot on the target's disk.
    Restore,
    Pause,
    /// A thread that is about to propose gets no CPU time for this long.
    Stall(Millis),
    /// The machine is cut off from the other nodes, and from every second worker.
    Isolate,
    /// The node is cut off from this other node only.
    Cut(NodeId),
    /// Nothing that the node sends to the other nodes arrives.
    Mute,
    /// One of the node's connections is reset.
    ResetConnection,
    /// One of the node's connections never carries anything again.
    StallConnection,
    /// The node's old connections work, but it can open no new ones. A try times out if `is_silent`
    /// is set, and otherwise fails at once.
    NoNewConnections {
        is_silent: bool,
    },
    /// A connection to another node hangs once it sends this many bytes at a time, as with a wrong MTU.
    LosesLargeWrites(usize),
    SlowDisk(Millis),
    /// No flush ends.
    HungDisk,
    /// Disk operations fail. If the node stops because of that, it is started again at the fault's
    /// end.
    FailingDisk(DiskFault),
    ClockJump(i64),
    /// Changes the pace of all nodes, until the next `Pace` fault.
    Pace(Pace),
    TransferLeader,
    /// An operator replaces the node by a new node.
    Replace,
    /// An operator removes the node.
    Remove,
    /// An operator gives the node this peer port, which the node uses from its next start. The
    /// cluster may refuse the change.
    Update(u16),
    /// The node restarts after `epochd move`, which gives each node the peer address of the next.
    /// This fault must target all nodes, and may occur only once.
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

    /// Whether this fault keeps a node from storing and acknowledging any entry.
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
    /// The number of workers, which use the client library.
    pub(crate) workers: u64,
    pub(crate) work: Work,
    /// The number of tenants' clients, which use the whole API. If there are any, the cluster has
    /// permissions, and an operator who changes them.
    pub(crate) tenants: u64,
    /// Whether a client holds more grants than one log entry can release.
    pub(crate) has_hoarder: bool,
    /// Whether the run has a job queue that opens sessions for its tasks' attempts, and workers
    /// that open a session and acquire a scope in one call.
    pub(crate) has_jobs: bool,
    /// Whether the run has an engine whose grants span steps in several processes.
    pub(crate) has_steps: bool,
    /// Whether a proxy repeats some of the workers' calls late.
    pub(crate) has_copies: bool,
    pub(crate) faults: Vec<Fault>,
    /// The run lasts until this time, and then until a new acquire has been granted. Faults that
    /// wait for a `Moment` end by this time.
    pub(crate) ends: Millis,
    /// Whether, after `ends`, every kind of call must work again and each node must report a
    /// correct status.
    pub(crate) is_probed: bool,
    /// How late the timers of an idle process may fire.
    pub(crate) slack: Millis,
    /// If set, some session must have expired by this time.
    pub(crate) expiry_by: Option<Millis>,
    /// Whether a node may stop because its leader lacks entries that the node has applied.
    pub(crate) may_contradict: bool,
}

impl Scenario {
    /// Builds a scenario with three nodes, no faults, and four workers that acquire as fast as they
    /// can.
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
                sessions: 1,
                has_sets: false,
                reads: 0,
                writes: 0,
                writes_until: ends,
                from: 0,
                until: NEVER,
            },
            tenants: 0,
            has_hoarder: false,
            has_jobs: false,
            has_steps: false,
            has_copies: false,
            faults: Vec::new(),
            ends,
            is_probed: false,
            slack: 0,
            expiry_by: None,
            may_contradict: false,
        }
    }

    /// Returns the time of a round trip and a flush, once the temporary faults are over.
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

    /// The TTL of the grants that span steps. It is short, so that a run has room for pauses of
    /// about that length.
    pub(crate) fn steps_ttl(&self) -> Millis {
        (self.commit_time() * 8).max(1_500)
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
