//! The task that drives the timers. It passes them the events of applied entries, and on the leader
//! proposes the end of each session, wait and lock delay that is due.
//!
//! **Invariant: a timer's command takes effect only under the leadership whose timer ran out.**
//! Only that leadership knows which keepalives it has acknowledged, and which callers are attached.
//! If a later leadership of this node could write the command, it might expire a session that was
//! renewed in between. So these commands bypass the proposer's queue, in a batch that names its
//! leadership and has no effect under another.
//!
//! A timer never changes the state itself: a session lives until its expiry is applied.

use std::sync::Arc;
use std::time::Duration;

use epochd_consensus::clock::{self, next_tick};
use epochd_consensus::plant;
use epochd_machine::commands::{EndDelay, EndWait, Expire, Release, Sweep};
use epochd_machine::{Command, Leadership, SessionKey, StateEvent};
use tokio::sync::mpsc;

use super::lock_delays::DelayId;
use super::pieces::rest;
use super::queues::WaitId;
use crate::node::Node;

/// How often the leader looks for deadlines that have passed.
const TICK: Duration = Duration::from_millis(50);
/// The tick interval while the node has no timers. The node's other tasks wake at this interval
/// too.
const IDLE_TICK: Duration = Duration::from_millis(100);
/// If two ticks are further apart than this, the process was paused. The limit is well below the
/// time of silence after which a paused leader is deposed anyway.
const GAP_MAX: Duration = Duration::from_millis(250);
/// How long an expired record may wait for an ordinary log entry to remove it, before the leader
/// proposes a sweep.
const REMOVAL_LATE_MS: u64 = 1_000;

/// Feeds events to the timers, and proposes what is due. Never returns. Each event comes with its
/// log index; `None` means that this node has skipped a part of the log.
pub(crate) async fn run(
    node: Arc<Node>,
    mut events: mpsc::UnboundedReceiver<(u64, Option<StateEvent>)>,
) {
    let mut tick = std::pin::pin!(next_tick(TICK));
    loop {
        tokio::select! {
            biased;
            Some((index, event)) = events.recv() => match event {
                Some(event) => on_event(&node, index, &event),
                None => node.delays().on_skip(),
            },
            () = &mut tick => {
                end_due(&node);
                let interval = if has_timers(&node) { TICK } else { IDLE_TICK };
                tick.set(next_tick(interval));
            }
        }
    }
}

fn has_timers(node: &Node) -> bool {
    if node.serving().is_none() {
        return false;
    }
    let state = node.state.read();
    state.counts().sessions > 0 || state.delays().next().is_some()
}

fn on_event(node: &Node, index: u64, event: &StateEvent) {
    let now = clock::boot();
    node.leases().on_event(event, now);
    node.renewals().on_event(event, now);
    node.queues().on_event(index, event, now);
    node.delays().on_event(event, now);
}

/// Spawns a proposal for each kind of timer that is due, and a sweep if one is needed.
fn end_due(node: &Arc<Node>) {
    // Hold this lock, so that no other leadership starts its timers meanwhile.
    let _not_starting = node.renewals();
    let Some(leadership) = node.serving() else {
        return;
    };
    let now = clock::boot();
    let sessions = node.leases().tick(now, GAP_MAX);
    let (waits, abandoned) = node.queues().tick(now, GAP_MAX);
    let delays = node.delays().tick(now, GAP_MAX);
    let spawn = |due: DueTimers| {
        if !due.is_empty() {
            tokio::spawn(propose_ends(Arc::clone(node), leadership, due));
        }
    };
    spawn(DueTimers::Sessions(sessions));
    spawn(DueTimers::Waits(waits));
    spawn(DueTimers::Abandoned(abandoned));
    spawn(DueTimers::LockDelays(delays));
    if needs_sweep(node)
        && let Ok(only_sweep) = Arc::clone(&node.sweeping).try_lock_owned()
    {
        let node = Arc::clone(node);
        tokio::spawn(async move {
            sweep(&node, leadership).await;
            drop(only_sweep);
        });
    }
}

/// Whether the state has rows that a sweep must remove. Every log entry removes expired records, so
/// expired records need a sweep only in an idle cluster.
fn needs_sweep(node: &Node) -> bool {
    let due_ms = node.state.read().record_removal_due_ms();
    let is_late = |due_ms: u64| node.known_ms() > Some(due_ms.saturating_add(REMOVAL_LATE_MS));
    due_ms.is_some_and(is_late) || node.state.read().needs_sweep()
}

/// Removes the grants and waits of sessions that have ended, one log entry at a time. An entry
/// removes only a bounded number of them. So a large session ends at once, but its rows are removed
/// later.
async fn sweep(node: &Node, leadership: Leadership) {
    while node.serving() == Some(leadership) && needs_sweep(node) {
        let begun = clock::boot();
        if node.commit(leadership, vec![Sweep.into()]).await.is_err() {
            return;
        }
        rest(begun).await;
    }
}

/// Timers of one kind that have run out.
enum DueTimers {
    /// Sessions whose leases have run out.
    Sessions(Vec<SessionKey>),
    /// Waits that timed out.
    Waits(Vec<WaitId>),
    /// Waits that their callers abandoned, granted or not.
    Abandoned(Vec<WaitId>),
    /// Lock delays that are over.
    LockDelays(Vec<DelayId>),
}

impl DueTimers {
    fn is_empty(&self) -> bool {
        match self {
            Self::Sessions(sessions) => sessions.is_empty(),
            Self::Waits(waits) | Self::Abandoned(waits) => waits.is_empty(),
            Self::LockDelays(delays) => delays.is_empty(),
        }
    }

    fn commands(&self, node: &Node) -> Vec<Command> {
        match self {
            Self::Sessions(sessions) => sessions
                .iter()
                .map(|session| {
                    Command::Expire(Expire {
                        session: *session,
                        stalled: plant!(ExpiryAsStall, node.has_stalled(*session) => true),
                    })
                })
                .collect(),
            Self::Waits(waits) => waits.iter().map(end_wait).collect(),
            Self::Abandoned(waits) => waits
                .iter()
                .filter_map(|wait| give_up(node, wait))
                .collect(),
            // Use the timer's epoch, because the scope may be in a later delay by now.
            Self::LockDelays(delays) => {
                let delays = delays.iter().cloned();
                delays
                    .map(|(scope, epoch)| EndDelay { scope, epoch }.into())
                    .collect()
            }
        }
    }

    fn settle(&self, node: &Node, leadership: Leadership, took_effect: bool) {
        match self {
            Self::Sessions(sessions) => node.leases().settle(leadership, sessions, took_effect),
            Self::Waits(waits) => node.queues().deadlines.settle(waits, took_effect),
            Self::Abandoned(waits) => node.queues().abandoned.settle(waits, took_effect),
            Self::LockDelays(delays) => node.delays().settle(delays, took_effect),
        }
    }
}

fn end_wait(&(session, request_id): &WaitId) -> Command {
    Command::EndWait(EndWait {
        session,
        request_id,
    })
}

/// Returns the command that ends an abandoned wait, or that releases the grant that the wait led
/// to. Returns `None` if the session has claimed that grant.
fn give_up(node: &Node, wait: &WaitId) -> Option<Command> {
    let (session, request_id) = *wait;
    let Some(grant) = node.state.read().granted(session, request_id) else {
        return Some(end_wait(wait));
    };
    if node.queues().is_claimed(session, grant.position.index) {
        return None;
    }
    Some(Command::Release(Release {
        scope: grant.scope,
        session: grant.session,
        epoch: grant.epoch,
        unclaimed: true,
    }))
}

/// Proposes the commands for the timers that are `due`, in a batch of their own. If that fails, the
/// next tick tries again.
async fn propose_ends(node: Arc<Node>, leadership: Leadership, due: DueTimers) {
    let commands = due.commands(&node);
    let took_effect =
        commands.is_empty() || matches!(node.commit(leadership, commands).await, Ok(Ok(_)));
    // A failure must not touch the timers of a later leadership, which has built its own.
    if took_effect || node.serving() == Some(leadership) {
        due.settle(&node, leadership, took_effect);
    }
}
