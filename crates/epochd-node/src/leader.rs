//! Starts and ends this node's service as leader.
//!
//! Invariant: a leader serves only once it has applied an empty batch of its own, and the state has a
//! trust bundle, a history, and at least [`Format::LOWEST_SERVED`]. So no handler asks whether the
//! cluster has a rule of that format.
//!
//! Leaderships are compared by the whole leader id, never by role or term alone.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use epochd_consensus::{clock, plant};
use epochd_machine::{Command, Format, Leadership, Outcome};

use crate::leases::renewals::{RecoveredRenewals, RenewalRecovery};
use crate::leases::takeover::Takeover;
use crate::node::Node;

/// A leader that cannot serve yet steps down once no voter has made progress for this long, plus an
/// allowance for slow disks and links.
const SERVE_WITHIN: Duration = Duration::from_secs(5);
const TICK: Duration = Duration::from_millis(100);
/// After consensus signals a change, its view of the cluster is read at once, and again after this
/// pause. The signal may come just before the view shows the change.
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(5);
const RETRY: Duration = Duration::from_millis(50);

/// Starts and stops serving as this node gains and loses the leadership. Never returns.
pub(crate) async fn run(node: Arc<Node>) {
    let mut changes = node.consensus.changes();
    let mut current: Option<Leadership> = None;
    let mut was_served = false;
    let mut pause = LOOK_AGAIN_AFTER;
    loop {
        pause = tokio::select! {
            () = changes.wait() => LOOK_AGAIN_AFTER,
            () = clock::next_tick(pause) => TICK,
        };
        let view = node.consensus.view_now();
        if let Some(why) = view.fatal {
            let id = node.id;
            node.program
                .stop(&format!("Raft has failed on node {id}: {why}"));
        }
        node.metrics.term.set(view.term as f64);
        let is_served = node.leader().is_ok();
        if was_served && !is_served {
            // End the notice streams: this node may be partitioned from the others, and would then
            // miss events.
            node.notices.end_all();
        }
        was_served = is_served;
        if view.leading != current {
            if let Some(ended) = current {
                tracing::info!(node = node.id, term = ended.term, "no longer leading");
                stop_serving(&node);
            }
            if let Some(begun) = view.leading {
                tracing::info!(node = node.id, term = begun.term, "leading");
                node.renewals().on_elected(begun);
                tokio::spawn(start_serving(Arc::clone(&node), begun));
            }
            current = view.leading;
        }
        plant!(LeaderWithoutElection => if node.consensus.is_quiet() { continue });
        plant!(SilentLeaderCounts => continue);
        if let Some(leadership) = current
            && !node.consensus.may_lead(leadership)
        {
            stop_serving(&node);
            node.consensus.step_down(leadership).await;
        }
    }
}

fn stop_serving(node: &Node) {
    let _not_starting = node.renewals();
    node.serving.send_replace(None);
    node.leases().end();
    node.queues().end();
    node.delays().end();
    node.metrics.is_leader.set(0.0);
}

/// Prepares a new leadership and starts serving, or steps down.
async fn start_serving(node: Arc<Node>, leadership: Leadership) {
    let recovery = RenewalRecovery::begin(&node, leadership);
    tokio::select! {
        () = establish(&node, leadership) => {}
        () = wait_for_standstill(&node) => {
            tracing::warn!(
                node = node.id,
                term = leadership.term,
                "cannot serve, and no follower has caught up any further for {SERVE_WITHIN:?}: \
                 stepping down"
            );
            while still_leads(&node, leadership) {
                node.consensus.step_down(leadership).await;
                tokio::time::sleep(RETRY).await;
            }
            return;
        }
    }
    if !still_leads(&node, leadership) {
        return;
    }
    let recovered = plant!(ForgetfulLeader, recovery.finish(&node).await => None);
    if let Some(takeover) = serve(&node, leadership, recovered) {
        tokio::join!(takeover.finish(&node), finish_change(&node, leadership));
    }
}

/// Starts the timers and serves, unless the leadership has ended.
fn serve(
    node: &Node,
    leadership: Leadership,
    recovered: Option<RecoveredRenewals>,
) -> Option<Takeover> {
    // `stop_serving` takes this lock too, so it cannot come between the check and the start.
    let mut renewals = node.renewals();
    if !still_leads(node, leadership) {
        return None;
    }
    let takeover = Takeover::begin(node, &mut renewals, leadership, recovered);
    node.serving.send_replace(Some(leadership));
    node.metrics.is_leader.set(1.0);
    tracing::info!(node = node.id, term = leadership.term, "serving");
    Some(takeover)
}

/// Completes a change of voters that the previous leader left half done. Until then, majorities of
/// both the old and the new voters are needed.
async fn finish_change(node: &Node, leadership: Leadership) {
    while still_leads(node, leadership) {
        let finished = {
            let _alone = node.members.lock().await;
            node.consensus.finish_change().await
        };
        match finished {
            Ok(()) => return,
            Err(error) => tracing::debug!(%error, "the change of voters is not finished yet"),
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Returns once no voter has accepted entries or a snapshot chunk for [`SERVE_WITHIN`]. While a
/// voter makes progress, stepping down would not help: the quorum may depend on a follower that is
/// catching up, and another leader would have to start that over.
async fn wait_for_standstill(node: &Node) {
    let mut since = clock::boot();
    let within = || node.consensus.stretch(SERVE_WITHIN);
    while let Some(left) = (since + within()).checked_sub(clock::boot()) {
        tokio::time::sleep(left.max(TICK)).await;
        since = since.max(node.consensus.last_progress().unwrap_or_default());
    }
}

fn still_leads(node: &Node, leadership: Leadership) -> bool {
    node.consensus.leading() == Some(leadership)
}

/// Commits an empty batch, and then the commands that the state needs before a leader may serve.
/// Returns early if the leadership ends.
async fn establish(node: &Node, leadership: Leadership) {
    let mut commands = Vec::new();
    while still_leads(node, leadership) {
        // After a failure the batch may still commit. So the next batch is empty, and shows whether
        // the commands are still needed.
        let Ok(Ok(outcomes)) = node.commit(leadership, mem::take(&mut commands)).await else {
            tokio::time::sleep(RETRY).await;
            continue;
        };
        for outcome in &outcomes {
            if let Outcome::Refused(refusal) = outcome {
                tracing::error!(
                    %refusal,
                    "cannot serve: one of the seed's first commands, or the raise of the format, \
                     was refused"
                );
            }
        }
        match commands_before_serving(node) {
            Some(needed) => commands = needed,
            None => return,
        }
    }
}

/// Returns the commands that the state needs before a leader may serve, or `None` if it is ready.
///
/// Unlike an operator's raise of the format, this one waits for no member. A member that is down for
/// good can be removed only by a leader that serves. The quorum that commits the raise can read it,
/// because consensus refuses every peer that cannot.
fn commands_before_serving(node: &Node) -> Option<Vec<Command>> {
    let state = node.state.read();
    if state.bundle().is_none() {
        return Some(node.bootstrap.first_commands(&state));
    }
    let (from, to) = (state.format(), Format::LOWEST_SERVED);
    if from < to {
        tracing::info!(node = node.id, %from, %to, "raising the format");
    }
    let commands = state.commands_to_reach(to);
    (!commands.is_empty()).then_some(commands)
}

/// Tries to start serving under `leadership`, as if the recovery of renewal times had just ended
/// without a result. Returns whether the node begins to build its timers.
#[cfg(feature = "test-util")]
pub fn try_to_serve(node: &Node, leadership: Leadership) -> bool {
    serve(node, leadership, None).is_some()
}
