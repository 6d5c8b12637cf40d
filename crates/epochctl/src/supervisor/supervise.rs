//! Supervises a command until it and all its descendants have exited.
//!
//! Invariant: the command gets KILL no later than the end of its lease, and a stopped command that
//! loses its grant never resumes. Otherwise it would work beside the next holder. A revoke or a
//! transfer comes without warning, so in that case a running command overlaps with the next holder
//! for a short grace period.

use std::time::Duration;

use epoch_client::{Grant, Session};
use rustix::process::Signal;
use tokio::time::{Instant, sleep, sleep_until};

use crate::supervisor::caller::{Caller, CallerEvent, Reach, RunState};
use crate::supervisor::grace::GracePeriod;
use crate::supervisor::signals::EXIT_REQUESTS;
use crate::supervisor::tree::{ProcessTree, TreeEvent};

/// The longest sleep between checks of the lease. Timers stop while the machine is suspended, but the
/// lease keeps running.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The pause between tries to confirm that a grant is current.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(100);

/// The exit code of a command that KILL has ended.
const KILLED: u8 = 137;

/// How a command has ended.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CommandExit {
    pub(crate) code: u8,
    /// Whether the command was ended because its lease was running out.
    pub(crate) ran_out: bool,
}

/// What the supervisor has just done to the tree. "Ending" means TERM now, and KILL after the grace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Intervention {
    /// The command has exited, and has left descendants behind.
    EndingLeftovers,
    /// The grant is lost.
    EndingAfterLoss,
    /// The lease was not renewed.
    EndingBeforeExpiry {
        /// The rest of the lease.
        left: Duration,
        /// Whether the command has exceeded its stall limit.
        is_stalled: bool,
    },
    /// The tree was killed because the grant is lost, and the tree was stopped or had used up its
    /// grace period.
    KilledAfterLoss,
    /// The grace is over.
    KilledAfterGrace,
}

/// Returns once the whole tree has exited.
///
/// The tree gets TERM if the lease runs out, if the grant is lost, if `run` dies, or if the command
/// exits and leaves children behind. The first of these events starts the grace period, after which
/// the tree is killed. If `run` dies, the session is left to expire.
///
/// `report` must not block: it delays the next signal.
pub(crate) async fn supervise(
    tree: &mut ProcessTree<'_>,
    grant: &Grant,
    caller: &mut Caller,
    grace: GracePeriod,
    mut report: impl FnMut(Intervention),
) -> CommandExit {
    let session = grant.session();
    let (mut kill, mut end_leftovers) = (Timer::default(), Timer::default());
    // The caller's latest request to exit that has reached more processes than the command.
    let mut request = None;
    let mut ran_out = false;
    let mut is_lost = false;
    let code = loop {
        let is_ending = ran_out || is_lost;
        let is_stopped = tree.is_paused() || caller.state() != RunState::Running;
        let may_resume = tree.is_paused() && caller.state() == RunState::Running && !is_lost;
        tokio::select! {
            biased;
            event = tree.next_event() => match event {
                TreeEvent::AllExited(code) => break code,
                // A signal may have ended the command, and have reached what it has left behind.
                TreeEvent::CommandExited => caller.settle(),
                TreeEvent::Expired => ran_out = true,
            },
            () = lost(grant), if !is_lost => {
                is_lost = true;
                if ran_out || is_stopped {
                    // Kill at once. Either the tree has used up its grace period, or it is stopped,
                    // and resuming it would let it run at the same time as the next holder.
                    tree.kill();
                    report(Intervention::KilledAfterLoss);
                    kill = Timer::Done;
                } else {
                    tree.end();
                    report(Intervention::EndingAfterLoss);
                    kill.within(grace.after_loss());
                }
            }
            () = runs_out(session, grace.before_expiry()), if !is_ending && !is_stopped => {
                ran_out = true;
                tree.end();
                let left = session.left();
                let is_stalled = session.is_stalled();
                report(Intervention::EndingBeforeExpiry { left, is_stalled });
                // Kill the tree when the current lease ends, even if the lease is renewed in the
                // meantime.
                kill.within(left);
            }
            () = kill.due() => {
                tree.kill();
                report(Intervention::KilledAfterGrace);
                kill = Timer::Done;
            }
            event = caller.next() => match event {
                CallerEvent::Signal(signal, reach) => {
                    tree.pass_on(signal, reach);
                    if signal == Signal::TERM {
                        kill.within(grace.after_term());
                    }
                    if reach != Reach::Run && EXIT_REQUESTS.contains(&signal) {
                        request = Some((signal, reach, Instant::now()));
                    }
                }
                // Send no second TERM, which would abort the cleanup that the first has begun.
                CallerEvent::Settled if is_ending => {}
                CallerEvent::Settled => end_leftovers.within(spare_asked(tree, request, grace)),
                CallerEvent::State(state) => {
                    session.withhold_keepalives(state == RunState::Frozen);
                    if state == RunState::Frozen {
                        tree.pause();
                    }
                }
                CallerEvent::Died => {
                    session.leave_to_expire();
                    kill.within(grace.after_death());
                }
            },
            () = end_leftovers.due(), if !is_ending => {
                end_leftovers = Timer::Done;
                tree.end();
                report(Intervention::EndingLeftovers);
                kill.within(grace.while_held());
            }
            () = confirmed(grant, grace.before_expiry()), if may_resume => tree.resume(),
        }
    };
    if code == KILLED && !is_lost && has_died_too(caller).await {
        session.leave_to_expire();
    }
    caller.command_ended();
    CommandExit { code, ran_out }
}

/// If the caller has just asked the command's leftovers to end too, ends only the others, because a
/// second signal would abort their cleanup. Returns how long the rest is left alone.
fn spare_asked(
    tree: &mut ProcessTree<'_>,
    request: Option<(Signal, Reach, Instant)>,
    grace: GracePeriod,
) -> Duration {
    let recent = request.filter(|(.., at)| at.elapsed() < grace.while_held());
    let Some((signal, reach, _)) = recent else {
        return Duration::ZERO;
    };
    tree.end_others(signal, reach);
    match signal {
        // Whoever sends TERM decides when the time is up.
        Signal::TERM => Duration::MAX,
        // To some programs, the other signals mean something else.
        _ => grace.while_held(),
    }
}

/// Whether the KILL that has ended the command has also ended `run`.
async fn has_died_too(caller: &mut Caller) -> bool {
    caller.settle();
    while !caller.has_died() && caller.state() == RunState::Running {
        if caller.next().await == CallerEvent::Settled {
            break;
        }
    }
    caller.has_died()
}

#[derive(Debug, Clone, Copy, Default)]
enum Timer {
    #[default]
    Never,
    At(Instant),
    Done,
}

impl Timer {
    /// Sets the timer, unless it is already set to an earlier time.
    fn within(&mut self, time: Duration) {
        // A time that is too long for the clock to represent never ends.
        let Some(at) = Instant::now().checked_add(time) else {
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
/// is not enough: the grant may have been revoked or transferred while no keepalive was sent.
async fn confirmed(grant: &Grant, least: Duration) {
    while grant.certify().await.is_err() || grant.session().left() <= least {
        sleep(CONFIRM_INTERVAL).await;
    }
}
