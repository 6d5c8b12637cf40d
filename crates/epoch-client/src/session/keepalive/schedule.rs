//! Schedules when the keepalive task next looks at each session.
//!
//! Invariant: between two turns of the task, each session has one wake-up time, no later than the
//! end of its lease. A session without a wake-up time would lapse without waking the tasks that
//! wait for its loss.

use std::collections::{BTreeMap, BTreeSet};

use crate::session_state::lease::{LeaseKey, LocalLease};

/// The state of a session's next keepalive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeepaliveStage {
    Idle {
        due_ms: u64,
        /// Whether the cluster refused the last keepalive because the session had stalled.
        stalled: bool,
    },
    /// The keepalive is due, and is sent as soon as a stream has room.
    Ready,
    InFlight(SentKeepalive),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SentKeepalive {
    pub(super) stream: u64,
    pub(super) sent_ms: u64,
    pub(super) progress: Option<u64>,
}

impl KeepaliveStage {
    pub(super) fn idle(due_ms: u64) -> Self {
        Self::Idle {
            due_ms,
            stalled: false,
        }
    }

    /// When this stage times out. No answer is awaited longer than `try_ms_max`.
    pub(super) fn ends_ms(&self, lease: LocalLease, try_ms_max: u64) -> Option<u64> {
        match self {
            Self::Idle { due_ms, .. } => Some(*due_ms),
            Self::Ready => None,
            Self::InFlight(sent) => {
                let try_ms = lease.try_ms().min(try_ms_max);
                Some(sent.sent_ms.saturating_add(try_ms))
            }
        }
    }
}

/// Two queues: all sessions, ordered by wake-up time, and the sessions that are ready to send,
/// ordered by the end of their lease.
#[derive(Debug, Default)]
pub(super) struct KeepaliveSchedule {
    slots: BTreeMap<LeaseKey, ScheduleSlot>,
    queue: BTreeSet<(u64, LeaseKey)>,
    ready: BTreeSet<(u64, LeaseKey)>,
}

#[derive(Debug)]
struct ScheduleSlot {
    wake_ms: u64,
    /// The end of the session's lease. It is set only while the session is ready to send.
    lease_end_ms: Option<u64>,
}

impl KeepaliveSchedule {
    /// Reschedules a session. If `lease_end_ms` is given, the session is also queued as ready to
    /// send.
    pub(super) fn set(&mut self, key: LeaseKey, wake_ms: u64, lease_end_ms: Option<u64>) {
        self.remove(key);
        self.queue.insert((wake_ms, key));
        if let Some(lease_end_ms) = lease_end_ms {
            self.ready.insert((lease_end_ms, key));
        }
        self.slots.insert(
            key,
            ScheduleSlot {
                wake_ms,
                lease_end_ms,
            },
        );
    }

    pub(super) fn remove(&mut self, key: LeaseKey) {
        if let Some(slot) = self.slots.remove(&key) {
            self.queue.remove(&(slot.wake_ms, key));
            if let Some(lease_end_ms) = slot.lease_end_ms {
                self.ready.remove(&(lease_end_ms, key));
            }
        }
    }

    pub(super) fn next_ms(&self) -> Option<u64> {
        self.queue.first().map(|(wake_ms, _)| *wake_ms)
    }

    /// Takes the sessions that are due. The caller must reschedule or remove each.
    pub(super) fn take_due(&mut self, now_ms: u64) -> Vec<LeaseKey> {
        let due = std::iter::from_fn(|| match self.next_ms()? <= now_ms {
            true => self.queue.pop_first(),
            false => None,
        });
        due.map(|(_, key)| key).collect()
    }

    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Takes up to `count` ready sessions, the most urgent first. The caller must reschedule each.
    pub(super) fn take_ready(&mut self, count: usize) -> Vec<LeaseKey> {
        let ready = std::iter::from_fn(|| self.ready.pop_first());
        ready.take(count).map(|(_, key)| key).collect()
    }
}
