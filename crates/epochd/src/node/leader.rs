//! Starts and ends this node's service as leader.
//!
//! A leadership serves only once an empty batch of its own is applied and the state has a trust
//! bundle. Leaderships are compared by the whole leader id, never by role or term alone.

use std::sync::Arc;
use std::time::Duration;

use epoch_machine::{Leadership, Outcome};

use super::renewals::NoteSource;
use super::{Node, renewal_service};
use crate::{clock, fatal};

/// A leader that cannot serve yet steps down once no voter has made progress for this long.
const SERVE_WITHIN: Duration = Duration::from_secs(5);
const TICK: Duration = Duration::from_millis(50);
const RETRY: Duration = Duration::from_millis(50);

/// Never returns.
pub(super) async fn run(node: Arc<Node>) {
    let mut changes = node.consensus.changes();
    let mut current: Option<Leadership> = None;
    let mut was_served = false;
    let mut tick = tokio::time::interval(TICK);
    loop {
        tokio::select! {
            () = changes.wait() => {}
            _ = tick.tick() => {}
        }
        let view = node.consensus.view_now();
        if let Some(why) = view.fatal {
            let id = node.id;
            fatal::stop(&format!("Raft has failed on node {id}: {why}"));
        }
        node.metrics.term.set(view.term as f64);
        let is_served = node.leader().is_ok();
        if was_served && !is_served {
            // This node may be partitioned from the others, and then misses their events.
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
                node.renewals().elected(begun);
                tokio::spawn(start_serving(Arc::clone(&node), begun));
            }
            current = view.leading;
        }
        #[cfg(feature = "planted-bugs")]
        if epoch_lab::planted::Bug::LeaderWithoutElection.is_planted()
            && node.consensus.liveness().quiet_left().is_some()
        {
            continue;
        }
        if let Some(leadership) = current
            && !node.consensus.liveness().may_lead(leadership)
        {
            stop_serving(&node);
            node.consensus.step_down(leadership).await;
        }
    }
}

fn stop_serving(node: &Node) {
    node.serving.send_replace(None);
    node.leases().end();
    node.queues().end();
    node.delays().end();
    node.metrics.is_leader.set(0.0);
}

/// Prepares a new leadership and starts serving, or steps down.
async fn start_serving(node: Arc<Node>, leadership: Leadership) {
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
    let known = renewal_service::recall(&node, leadership).await;
    let source = NoteSource {
        leadership,
        membership: node.consensus.view_now().membership,
    };
    {
        let mut renewals = node.renewals();
        let state = node.state.read();
        let now = clock::boot();
        let sessions = || state.sessions();
        let renewed = sessions().map(|(key, _)| (key, known.get(&key).copied().unwrap_or(now)));
        renewals.lead(source, renewed.collect());
        let leases = sessions().map(|(key, session)| (key, session.ttl, known.get(&key).copied()));
        node.leases().begin(leadership, now, leases);
        node.queues().begin(state.index(), now, state.waits());
        node.delays().begin(now, state.delays());
    }
    node.serving.send_replace(Some(leadership));
    // If the leadership ended just now, `run` has already given up, before it was marked as
    // serving.
    if !still_leads(&node, leadership) {
        stop_serving(&node);
        return;
    }
    node.metrics.is_leader.set(1.0);
    tracing::info!(node = node.id, term = leadership.term, "serving");
    finish_change(&node, leadership).await;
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

/// Returns once no voter has accepted entries or a snapshot chunk for [`SERVE_WITHIN`]. The quorum
/// may depend on a follower that is catching up, and another leader would have to start that over.
async fn wait_for_standstill(node: &Node) {
    let mut since = clock::boot();
    while let Some(left) = (since + SERVE_WITHIN).checked_sub(clock::boot()) {
        tokio::time::sleep(left.max(TICK)).await;
        since = since.max(
            node.consensus
                .liveness()
                .last_progress()
                .unwrap_or_default(),
        );
    }
}

fn still_leads(node: &Node, leadership: Leadership) -> bool {
    node.consensus.leading() == Some(leadership)
}

/// Commits an empty batch, and then the seed's first commands if the state has no trust bundle.
/// Returns early if the leadership ends.
async fn establish(node: &Node, leadership: Leadership) {
    let mut commands = Vec::new();
    while still_leads(node, leadership) {
        match node.commit(leadership, commands.clone()).await {
            Ok(Ok(outcomes)) => {
                if node.state.read().bundle().is_some() {
                    return;
                }
                for outcome in &outcomes {
                    if let Outcome::Refused(refusal) = outcome {
                        tracing::error!(%refusal, "one of the seed's first commands was refused");
                    }
                }
                commands = node.seed.first_commands();
            }
            Ok(Err(_)) | Err(_) => tokio::time::sleep(RETRY).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use tokio::net::TcpListener;
    use tokio_util::sync::CancellationToken;
    use tokio_util::task::TaskTracker;

    use super::*;
    use crate::addresses::Addresses;
    use crate::offline::init::{InitOptions, write_seeds};
    use crate::settings::{Settings, Tuning};

    async fn start(
        data_dir: std::path::PathBuf,
        peers: TcpListener,
        tasks: &TaskTracker,
        stop: &CancellationToken,
    ) -> Arc<Node> {
        let tuning = Tuning::default();
        let settings = Settings {
            data_dir,
            client_listen: None,
            peer_listen: None,
            admin_listen: None,
            timing: tuning.timing().unwrap(),
            storage: tuning.storage().unwrap(),
            tls: None,
            allow_plaintext: false,
            collector: None,
            backups: None,
        };
        let node = Node::start(&settings, tasks, stop).await.unwrap();
        node.consensus.serve_peers(peers);
        node
    }

    /// Waits until `is_so` holds for one of the nodes, and returns that node.
    async fn one_of(nodes: &[Arc<Node>], is_so: impl Fn(&Node) -> bool) -> Arc<Node> {
        loop {
            if let Some(node) = nodes.iter().find(|node| is_so(node)) {
                return Arc::clone(node);
            }
            tokio::time::sleep(TICK).await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_next_leader_finishes_a_change_of_the_voters() {
        let folder = tempfile::tempdir().unwrap();
        let mut listeners = Vec::new();
        let mut seeds = BTreeMap::new();
        for id in 1..=3 {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let addresses = Addresses {
                client: format!("127.0.0.1:{id}"),
                peer: listener.local_addr().unwrap().to_string(),
                admin: format!("127.0.0.1:1{id}"),
            };
            seeds.insert(id, addresses);
            listeners.push(listener);
        }
        let folders = write_seeds(folder.path(), &seeds, &InitOptions::default()).unwrap();
        let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
        let mut nodes = Vec::new();
        for (folder, listener) in folders.into_iter().zip(listeners) {
            nodes.push(start(folder, listener, &tasks, &stop).await);
        }
        let serves = |node: &Node| node.serving.borrow().is_some();
        let leader = one_of(&nodes, serves).await;
        let leadership = leader.consensus.leading().unwrap();
        let others: Vec<_> = nodes.iter().filter(|it| it.id != leader.id).collect();
        let voters = BTreeSet::from([leader.id, others[0].id]);
        leader.consensus.half_change_voters(voters.clone());
        let sets = |node: &Node| node.consensus.view_now().voters.sets().to_vec();
        // Whichever node leads next must have the joint configuration.
        for other in others {
            one_of(&[Arc::clone(other)], |node| sets(node).len() == 2).await;
        }
        leader.consensus.step_down(leadership).await;
        one_of(&[leader], |node| sets(node) == [voters.clone()]).await;

        // A node that still runs when its folder is removed ends the process.
        stop.cancel();
        for node in nodes {
            node.consensus.stop().await;
        }
        tasks.close();
        tasks.wait().await;
    }
}
