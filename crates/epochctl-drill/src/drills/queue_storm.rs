//! Many clients wait for one scope. Some die in the queue, and the others are served in order.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use epoch_client::{Client, v1};
use epoch_core::{Epoch, Reason, Scope};
use tokio::task::JoinSet;

use super::maintenance::transfer_to;
use crate::caller::{Caller, RecordedSession, refusal};
use crate::eventually;
use crate::launcher::wait;
use crate::own::OwnCluster;
use crate::run::Run;

const WAITERS: usize = 200;
/// One in this many waiters sends no keepalive, and has a short TTL.
const DEAD_EVERY: usize = 10;
const DEAD_TTL: Duration = Duration::from_secs(2);
/// The wait and the TTL of the live waiters. Both outlast the drill, so these waiters need no
/// keepalives.
const PATIENCE: Duration = Duration::from_secs(180);

struct Storm {
    scope: Scope,
    /// The session that holds the scope while the queue forms.
    gate: RecordedSession,
    /// Each live waiter's epoch and session hash.
    waiters: JoinSet<Result<(Epoch, String)>>,
    /// The session hashes in the queue, from its front.
    order: Vec<String>,
}

async fn queue(client: &Client, scope: &Scope) -> Result<Vec<String>> {
    let request = v1::GetRequest {
        scope: scope.to_string(),
        queue_limit: 1_000,
    };
    let queue = client.get(request).await?.queue;
    Ok(queue.into_iter().map(|wait| wait.session).collect())
}

async fn take_turn(caller: Caller, scope: Scope) -> Result<(Epoch, String)> {
    let session = caller.open(PATIENCE).await?;
    let grant = session.acquire(&scope, 1, Some(PATIENCE)).await?;
    session.close().await?;
    Ok((grant.epoch, session.id.hash().to_string()))
}

async fn die_waiting(caller: Caller, scope: Scope) -> Result<()> {
    let waited = caller
        .open(DEAD_TTL)
        .await?
        .acquire(&scope, 1, Some(PATIENCE))
        .await;
    let error = waited.err().context("a dead waiter got the scope")?;
    ensure!(refusal(&error) == Some(Reason::SessionExpired), error);
    Ok(())
}

impl Storm {
    async fn gather(run: &mut Run) -> Result<Self> {
        let scope = run.new_scope("queue")?;
        let gate = run.caller.open(PATIENCE).await?;
        gate.acquire(&scope, 1, None).await?;
        run.log.fault(format!(
            "{WAITERS} clients wait for one scope, and some of them die"
        ));
        let mut waiters = JoinSet::new();
        let mut dead = JoinSet::new();
        for number in 0..WAITERS {
            let caller = run.caller.clone();
            let scope = scope.clone();
            let log = run.log.clone();
            if number % DEAD_EVERY == 0 {
                dead.spawn(die_waiting(caller, scope));
            } else {
                // If a waiter is refused, end the drill at once with that waiter's error.
                waiters.spawn(async move {
                    log.watch_over(take_turn(caller, scope).await)
                        .context("a waiter failed")
                });
            }
        }
        let expired = wait::bounded("the dead waiters expire", wait::all(dead))
            .await
            .flatten();
        run.log
            .expect("each dead waiter is told SESSION_EXPIRED", expired)?;
        eventually!(queue(run.client(), &scope).await?.len() == waiters.len());
        let order = queue(run.client(), &scope).await?;
        Ok(Self {
            scope,
            gate,
            waiters,
            order,
        })
    }

    async fn drain(self, run: &Run) -> Result<()> {
        self.gate.close().await?;
        let in_order = async {
            let mut served = wait::all(self.waiters).await?;
            served.sort_unstable();
            let mut pairs = served.iter().zip(&self.order);
            let wrong = pairs.position(|((_, served), queued)| served != queued);
            ensure!(
                wrong.is_none(),
                "turn {} went to another waiter",
                wrong.unwrap_or(0) + 1
            );
            Ok(())
        };
        run.log.expect(
            "the live waiters are served in the queue's order",
            in_order.await,
        )?;
        run.log.healed("the queue is empty");
        Ok(())
    }
}

pub(super) async fn plain(run: &mut Run) -> Result<()> {
    Storm::gather(run).await?.drain(run).await
}

/// Checks that a node can serve the queue when it has learned of that queue only from a snapshot.
pub(super) async fn across_a_snapshot(run: &mut Run, own: &mut OwnCluster) -> Result<()> {
    let [_, absent, _] = own.roles(&mut run.random).await?;
    run.log.fault(format!("follower {absent} is killed"));
    own.kill(absent)?;
    let storm = Storm::gather(run).await?;
    let installed = own.log_count(absent, "snapshot installed")?;
    for id in own.running() {
        purge_log(own, id).await?;
    }
    run.log
        .fault(format!("the log is purged, and node {absent} starts"));
    let catches_up = async {
        own.start_all().await?;
        ensure!(
            own.log_count(absent, "snapshot installed")? > installed,
            "it used the log"
        );
        transfer_to(run.client(), absent).await?;
        let now = queue(run.client(), &storm.scope).await?;
        let before = storm.order.len();
        let after = now.len();
        ensure!(
            now == storm.order,
            "the queue of {before} is now another, of {after}"
        );
        Ok(())
    };
    run.log.expect(
        format!("node {absent} installs a snapshot, leads, and has the same queue"),
        catches_up.await,
    )?;
    storm.drain(run).await
}

/// Makes a node purge the log entries that it has applied. A node purges up to the earlier of its two
/// snapshots, and each backup request makes a new snapshot.
async fn purge_log(own: &OwnCluster, id: u64) -> Result<()> {
    let applied = own.status(id).await?.applied;
    let mut node = v1::cluster_service_client::ClusterServiceClient::new(own.channel(id)?);
    let purged = async || {
        let lines = own.log(id)?;
        let mut purges = lines.iter().filter(|line| line["message"] == "log purged");
        if !purges.any(|line| line["index"].as_u64() >= Some(applied)) {
            node.backup(v1::BackupRequest { stale: true })
                .await?
                .into_inner()
                .message()
                .await?;
            anyhow::bail!("node {id} has not purged its log");
        }
        Ok(())
    };
    wait::until("the log is purged", purged).await
}
