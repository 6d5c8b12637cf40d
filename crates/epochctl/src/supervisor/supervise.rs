//! Supervises a command until it and all its descendants have exited.
//!
//! Invariant: the command gets KILL no later than the end of its lease, and a paused command
//! resumes only after the cluster has confirmed its grant. Otherwise it would work beside the next
//! holder. A revoke or a transfer comes without warning, so in that case the command overlaps with
//! the next holder for a short grace period.

use std::time::Duration;

use epoch_client::{Grant, Session};
use rustix::process::Signal;
use tokio::time::{Instant, sleep, sleep_until};

use crate::supervisor::grace::GracePeriod;
use crate::supervisor::signals::{self, CaughtSignals};
use crate::supervisor::tree::{ProcessTree, TreeEvent};

/// The longest sleep between checks of the lease. Timers stop while the machine is suspended, but the
/// lease keeps running.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The pause between tries to confirm that a grant is current.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(100);

/// How a command has ended.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CommandExit {
    /// The command's exit code. `None` if the command was killed because its watchdog had died.
    pub(crate) code: Option<u8>,
    /// Whether the command was ended because its lease was running out.
    pub(crate) ran_out: bool,
}

/// What the supervisor has just done to the tree. "Ending" means TERM now, and KILL after the grace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Intervention {
    /// The command has exited, and has left descendants behind.
    EndingLeftovers,
    /// The command has used the terminal, which it never gets.
    EndingAfterTerminalUse,
    /// The grant is lost.
    EndingAfterLoss,
    /// The lease was not renewed.
    EndingBeforeExpiry {
        /// The rest of the lease.
        left: Duration,
        /// Whether the command has exceeded its stall limit.
        is_stalled: bool,
    },
    /// The tree was killed because the grant is lost, and the tree was paused or had used up its
    /// grace period.
    KilledAfterLoss,
    /// The grace is over.
    KilledAfterGrace,
    /// TSTP has arrived. This process stops too, as soon as the report returns.
    Paused {
        /// The rest of the lease.
        left: Duration,
    },
}

/// Returns once the whole tree has exited.
///
/// The tree gets TERM if the lease runs out, if the grant is lost, if the command exits and leaves
/// children behind, or if it blocks on the terminal. Terminating `signals` are forwarded.
/// The first of these events starts the grace period, after which the tree is killed. Of the
/// `other_signals`, TSTP pauses the tree, and the rest go to the command's process group.
///
/// `report` must not block, except briefly for [`Intervention::Paused`]: it delays the next signal.
pub(crate) async fn supervise(
    tree: &mut ProcessTree<'_>,
    grant: &Grant,
    signals: &mut CaughtSignals,
    other_signals: &mut CaughtSignals,
    grace: GracePeriod,
    mut report: impl FnMut(Intervention),
) -> CommandExit {
    let session = grant.session();
    let mut kill = KillTimer::default();
    let mut ran_out = false;
    let mut is_lost = false;
    loop {
        tokio::select! {
            biased;
            event = tree.next_event() => match event {
                TreeEvent::AllExited(code) => return CommandExit { code, ran_out },
                // Send no second TERM, which would abort the cleanup that the first has begun.
                TreeEvent::CommandExited if tree.was_sent_term() => {}
                TreeEvent::CommandExited => {
                    tree.end(Signal::TERM);
                    report(Intervention::EndingLeftovers);
                    kill.within(grace.while_held());
                }
                TreeEvent::Paused => tree.pause(),
                TreeEvent::Expired => ran_out = true,
                TreeEvent::StoppedByTerminal => {
                    // End a command that the terminal has stopped: it would hold the scope forever
                    // without doing anything.
                    tree.end(Signal::TERM);
                    report(Intervention::EndingAfterTerminalUse);
                    kill.within(grace.while_held());
                }
            },
            () = lost(grant), if !is_lost => {
                is_lost = true;
                if ran_out || tree.is_paused() {
                    // Kill at once. Either the tree has used up its grace period, or it is paused,
                    // and resuming it would let it run at the same time as the next holder.
                    tree.kill();
                    report(Intervention::KilledAfterLoss);
                    kill = KillTimer::Done;
                } else {
                    tree.end(Signal::TERM);
                    report(Intervention::EndingAfterLoss);
                    kill.within(grace.after_loss());
                }
            }
            () = runs_out(session, grace.before_expiry()),
                if !ran_out && !is_lost && !tree.is_paused() =>
            {
                ran_out = true;
                tree.end(Signal::TERM);
                let left = session.left();
                let is_stalled = session.is_stalled();
                report(Intervention::EndingBeforeExpiry { left, is_stalled });
                // Kill the tree when the current lease ends, even if the lease is renewed in the
                // meantime.
                kill.within(left);
            }
            signal = other_signals.next() => match signal {
                Signal::TSTP => {
                    tree.pause();
                    report(Intervention::Paused { left: session.left() });
                    signals::stop_this_process();
                }
                signal => tree.signal_group(signal),
            },
            () = confirmed(grant, grace.before_expiry()), if tree.is_paused() && !is_lost => {
                tree.resume();
            }
            signal = signals.next() => {
                tree.end(signal);
                kill.within(grace.while_held());
            }
            () = kill.due() => {
                tree.kill();
                report(Intervention::KilledAfterGrace);
                kill = KillTimer::Done;
            }
        }
    }
}

/// When the tree is killed.
#[derive(Debug, Clone, Copy, Default)]
enum KillTimer {
    #[default]
    Never,
    At(Instant),
    Done,
}

impl KillTimer {
    /// Sets the timer, unless it is already set to an earlier time.
    fn within(&mut self, grace: Duration) {
        // If the grace period is too long for the clock to represent, it never ends.
        let Some(at) = Instant::now().checked_add(grace) else {
            return;
        };
        match self {
            Self::Never => *self = Self::At(at),
            Self::At(before) => *before = at.min(*before),
            Self::Done => {}
        }
    }

    async fn due(self) {
        match self {
            Self::At(at) => sleep_until(at).await,
            Self::Never | Self::Done => std::future::pending().await,
        }
    }
}

/// Returns once the grant is lost, according to the cluster or to the local clock.
async fn lost(grant: &Grant) {
    tokio::select! {
        () = grant.lost() => {}
        () = runs_out(grant.session(), Duration::ZERO) => {}
    }
}

/// Returns once at most `least` is left of the session's lease.
async fn runs_out(session: &Session, least: Duration) {
    loop {
        let left = session.left();
        let more = left.saturating_sub(least);
        if more.is_zero() {
            return;
        }
        sleep(more.min(POLL_INTERVAL)).await;
        let now_left = session.left();
        if left.saturating_sub(now_left) > 2 * POLL_INTERVAL {
            // This process was suspended. Give the overdue keepalive time to be answered.
            sleep((2 * POLL_INTERVAL).min(now_left / 2)).await;
        }
    }
}

/// Returns once the cluster confirms the grant and more than `least` is left of its lease. The clock
/// is not enough: the grant may have been revoked or transferred while this process was stopped.
async fn confirmed(grant: &Grant, least: Duration) {
    while grant.certify().await.is_err() || grant.session().left() <= least {
        sleep(CONFIRM_INTERVAL).await;
    }
}
