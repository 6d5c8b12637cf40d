//! Taking up and giving up leadership.
//!
//! A leadership serves only once an empty batch of its own is applied and the state has a trust
//! bundle; leaderships are told apart by the whole leader id, never by role or term alone.

use std::sync::Arc;
use std::time::Duration;

use epoch_machine::{Batch, Leadership, Outcome};

use super::renewals::Source;
use super::{Node, lease_notes};
use crate::{clock, fatal};

/// A leader that cannot serve makes room once no follower has taken in anything for so long.
const SERVE_WITHIN: Duration = Duration::from_secs(5);
const TICK: Duration = Duration::from_millis(50);
const RETRY: Duration = Duration::from_millis(50);

/// Never ends.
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
            fatal::stop(&format!(
                "the consensus core of node {} has ended: {why}",
                node.id
            ));
        }
        node.metrics.term.set(view.term as f64);
        let is_served = node.leader().is_ok();
        if was_served && !is_served {
            // It may be cut off from the others: what happens there is not applied here.
            node.notices.end_all();
        }
        was_served = is_served;
        if view.leading != current {
            if let Some(ended) = current {
                tracing::info!(node = node.id, term = ended.term, "no longer leading");
                give_up(&node);
            }
            if let Some(begun) = view.leading {
                tracing::info!(node = node.id, term = begun.term, "leading");
                node.renewals().elected(begun);
                tokio::spawn(take_up(Arc::clone(&node), begun));
            }
            current = view.leading;
        }
        if let Some(leadership) = current
            && !node.consensus.contact().may_speak(leadership)
        {
            give_up(&node);
            node.consensus.step_down(leadership).await;
        }
    }
}

fn give_up(node: &Node) {
    node.serving.send_replace(None);
    node.leases().end();
    node.queues().end();
    node.delays().end();
    node.metrics.is_leader.set(0.0);
}

/// Makes a leadership serve, or ends it.
async fn take_up(node: Arc<Node>, leadership: Leadership) {
    tokio::select! {
        () = establish(&node, leadership) => {}
        () = stands_still(&node) => {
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
    let known = lease_notes::recall(&node, leadership).await;
    let source = Source {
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
        let delays = state.delays().filter_map(|(name, delay)| {
            let (_, epoch) = state.delay(&name)?;
            Some((name, epoch, delay))
        });
        node.delays().begin(now, delays);
    }
    node.serving.send_replace(Some(leadership));
    // The leadership may have ended just before: whoever ended it has not seen it serve.
    if !still_leads(&node, leadership) {
        give_up(&node);
        return;
    }
    node.metrics.is_leader.set(1.0);
    tracing::info!(node = node.id, term = leadership.term, "serving");
    finish_change(&node, leadership).await;
}

/// Ends a change of the voters that the leader before has left half done: until then a majority of
/// those before is needed as well as one of those to come.
async fn finish_change(node: &Node, leadership: Leadership) {
    while still_leads(node, leadership) {
        let finished = {
            let _alone = node.members.lock().await;
            node.consensus.finish_change().await
        };
        match finished {
            Ok(()) => return,
            Err(error) => tracing::debug!(%error, "the change of the voters is not finished yet"),
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Returns once no voter has taken in entries or a part of a snapshot for [`SERVE_WITHIN`]. A quorum
/// may need a follower that has to catch up first, which another leader would have to begin anew.
async fn stands_still(node: &Node) {
    let mut since = clock::boot();
    while let Some(left) = (since + SERVE_WITHIN).checked_sub(clock::boot()) {
        tokio::time::sleep(left.max(TICK)).await;
        since = since.max(node.consensus.contact().last_advance().unwrap_or_default());
    }
}

fn still_leads(node: &Node, leadership: Leadership) -> bool {
    node.consensus.leading() == Some(leadership)
}

/// Returns once an empty batch is applied, and what the seed begins with, or the leadership has
/// ended.
async fn establish(node: &Node, leadership: Leadership) {
    let mut commands = Vec::new();
    while still_leads(node, leadership) {
        let batch = Batch {
            leadership,
            wall_ms: node.known_ms(),
            commands: commands.clone(),
        };
        match node.consensus.write(&batch).await {
            Ok(Ok(outcomes)) => {
                if node.state.read().bundle().is_some() {
                    return;
                }
                for outcome in &outcomes {
                    if let Outcome::Refused(refusal) = outcome {
                        tracing::error!(%refusal, "what the seed begins with is refused");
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
        };
        let node = Node::start(&settings, tasks, stop).await.unwrap();
        node.consensus.serve_peers(peers);
        node
    }

    /// Until `is_so` of one of the nodes, which it returns.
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
        // Whoever has it is the next leader.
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
