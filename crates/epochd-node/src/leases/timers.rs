//! The leader's timers. Applied events update leases, waits and lock delays; when one runs out, its
//! end is proposed.

use std::sync::Arc;
use std::time::Duration;

use epoch_consensus::clock::{self, next_tick};
use epoch_consensus::plant;
use epoch_machine::commands::{EndDelay, EndWait, Expire, Release, Sweep};
use epoch_machine::{Command, Leadership, SessionKey, StateEvent};
use tokio::sync::mpsc;

use super::lock_delays::DelayId;
use super::pieces::rest;
use super::queues::WaitId;
use crate::node::Node;

const TICK: Duration = Duration::from_millis(50);
/// While the node has no timers. Its other tasks wake at this interval too.
const IDLE_TICK: Duration = Duration::from_millis(100);
/// A longer gap between ticks means that the process was paused. Well below the silence after which
/// a paused leader is deposed anyway.
const GAP_MAX: Duration = Duration::from_millis(250);

/// Never returns.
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
                tick.set(next_tick(if has_timers(&node) { TICK } else { IDLE_TICK }));
            }
        }
    }
}

fn has_timers(node: &Node) -> bool {
    node.serving().is_some() && {
        let state = node.state.read();
        state.counts().sessions > 0 || state.delays().next().is_some()
    }
}

fn on_event(node: &Node, index: u64, event: &StateEvent) {
    let now = clock::boot();
    node.leases().on_event(event, now);
    node.renewals().on_event(event, now);
    node.queues().on_event(index, event, now);
    node.delays().on_event(event, now);
}

fn end_due(node: &Arc<Node>) {
    // With this lock, no other leadership starts its timers meanwhile.
    let _not_starting = node.renewals();
    let Some(leadership) = node.serving() else {
        return;
    };
    let now = clock::boot();
    let sessions = node.leases().tick(now, GAP_MAX);
    let (waits, abandoned) = node.queues().tick(now, GAP_MAX);
    let delays = node.delays().tick(now, GAP_MAX);
    let spawn = |what: DueTimers| {
        if !what.is_empty() {
            tokio::spawn(end(Arc::clone(node), leadership, what));
        }
    };
    spawn(DueTimers::Sessions(sessions));
    spawn(DueTimers::Waits(waits));
    spawn(DueTimers::Abandoned(abandoned));
    spawn(DueTimers::LockDelays(delays));
    if node.state.read().needs_sweep()
        && let Ok(alone) = Arc::clone(&node.sweeping).try_lock_owned()
    {
        let node = Arc::clone(node);
        tokio::spawn(async move {
            sweep(&node, leadership).await;
            drop(alone);
        });
    }
}

/// Ends what ended sessions still own, a log entry at a time.
async fn sweep(node: &Node, leadership: Leadership) {
    while node.serving() == Some(leadership) && node.state.read().needs_sweep() {
        let begun = clock::boot();
        if node.commit(leadership, vec![Sweep.into()]).await.is_err() {
            return;
        }
        rest(begun).await;
    }
}

/// Timers of one kind that have run out.
enum DueTimers {
    /// Sessions without keepalives.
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
        let end_wait = |(session, request_id): &WaitId| {
            Command::EndWait(EndWait {
                session: *session,
                request_id: *request_id,
            })
        };
        let is_logged = node.state.read().history().is_some();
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
            // An unclaimed grant is released.
            Self::Abandoned(waits) => waits
                .iter()
                .filter_map(|wait| {
                    let Some(grant) = node.state.read().granted(wait.0, wait.1) else {
                        return Some(end_wait(wait));
                    };
                    let is_claimed = node.queues().is_claimed(wait.0, grant.position.index);
                    (!is_claimed).then_some(Command::Release(Release {
                        scope: grant.scope,
                        session: grant.session,
                        epoch: grant.epoch,
                        unclaimed: is_logged,
                    }))
                })
                .collect(),
            // The epoch is the timer's own: the scope may be in a later delay by now.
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

/// Proposes the ends in a batch of their own, under the leadership whose timers ran out. Under any
/// other the batch is void, because only this one knows its keepalives and callers.
async fn end(node: Arc<Node>, leadership: Leadership, due: DueTimers) {
    let commands = due.commands(&node);
    let took_effect =
        commands.is_empty() || matches!(node.commit(leadership, commands).await, Ok(Ok(_)));
    // Another leadership has built its own timers.
    if took_effect || node.serving() == Some(leadership) {
        due.settle(&node, leadership, took_effect);
    }
}
