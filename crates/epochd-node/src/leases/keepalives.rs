//! Confirms keepalives in batches: one leadership check and one update of renewals serve them all.
//!
//! **Invariant: a keepalive is acknowledged only after two rounds that began after it arrived.**
//!
//! - A quorum has confirmed this leadership. Otherwise a deposed leader could promise more time to
//!   a session that its successor is about to expire.
//! - A majority has stored the renewal. Otherwise the next leader could count from an earlier one.
//!
//! The two rounds run concurrently. A keepalive that arrives meanwhile waits for the next batch. On
//! an idle node a batch begins at once; under a steady load, [`Pacer`] spaces them by [`INTERVAL`].

use std::sync::Arc;
use std::time::Duration;

use epochd_consensus::clock;
use epochd_machine::Leadership;
use tokio::sync::{mpsc, watch};

use super::renewals::{RenewalTimes, SILENCE_MAX, SentUpdates, replicate_renewals};
use crate::node::Node;
use crate::pacer::Pacer;
use crate::reads::leadership_checks::{CheckError, CheckSender, LeadershipChecks, check};

/// Under a steady load, keepalives that arrive within this time share one leadership check.
const INTERVAL: Duration = Duration::from_millis(20);
/// A batch of this size starts without a pause. Its keepalives already cost more than their
/// leadership check, so waiting for more would save little.
const FULL_BATCH: usize = 512;
/// No more callers are added to an update once it has this many renewals.
const UPDATE_RENEWALS_MAX: usize = 16_384;
/// Without keepalives the leader sends an empty update this often: well within [`SILENCE_MAX`].
/// From the time of the last update, the next leader learns how long the cluster had no leader.
const IDLE: Duration = Duration::from_millis(200);
const _: () = assert!(2 * IDLE.as_millis() <= SILENCE_MAX.as_millis());

impl LeadershipChecks<RenewalTimes> {
    /// Waits until a quorum has confirmed the leadership, in a round that began after this call,
    /// and a majority has stored these renewals.
    pub async fn confirm(&self, renewed: RenewalTimes) -> Result<Leadership, CheckError> {
        self.confirm_with(renewed).await
    }
}

/// Confirms one batch after another. Never returns.
pub(crate) async fn run(
    node: Arc<Node>,
    mut serving: watch::Receiver<Option<Leadership>>,
    mut queue: mpsc::Receiver<(RenewalTimes, CheckSender)>,
) {
    let mut batch = Vec::new();
    let mut sent = SentUpdates::default();
    let mut pacer = Pacer::default();
    loop {
        tokio::select! {
            biased;
            _ = queue.recv_many(&mut batch, 1) => {}
            // A new leader sends its first update at once, because its leadership may be short.
            _ = serving.changed() => {}
            () = clock::next_tick(IDLE) => {}
        }
        let mut count: usize = batch.iter().map(|(renewed, _)| renewed.len()).sum();
        while count < UPDATE_RENEWALS_MAX
            && let Ok((renewed, caller)) = queue.try_recv()
        {
            count += renewed.len().max(1);
            batch.push((renewed, caller));
        }
        let (renewed, callers): (Vec<_>, Vec<_>) = batch.drain(..).unzip();
        let renewed = renewed.concat();
        let is_small = renewed.len() < FULL_BATCH;
        let renewed = epochd_consensus::plant!(RenewalsUnreplicated, renewed => Vec::new());
        let result = confirm_batch(&node, &serving, &mut sent, renewed, !callers.is_empty()).await;
        for caller in callers {
            // A caller that has gone away needs no answer.
            let _ = caller.send(result);
        }
        if !is_small {
            continue;
        }
        let pause = pacer.count(INTERVAL, clock::boot());
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
            if queue.len() <= 1 {
                // At most one keepalive arrived during the pause, so pausing would only slow down a
                // single caller. Reset the pacer.
                pacer = Pacer::default();
            }
        }
    }
}

/// Runs the leadership check and the replication of renewals for one batch. The check is skipped if
/// no caller waits.
async fn confirm_batch(
    node: &Arc<Node>,
    serving: &watch::Receiver<Option<Leadership>>,
    sent: &mut SentUpdates,
    renewed: RenewalTimes,
    has_callers: bool,
) -> Result<Leadership, CheckError> {
    let leadership = (*serving.borrow()).ok_or(CheckError::NotLeader)?;
    let replicating = async {
        let begun = clock::boot();
        let is_replicated = replicate_renewals(node, leadership, sent, renewed).await;
        // Report the result to consensus, because a leader that keeps failing to replicate renewals
        // must resign.
        node.consensus.on_renewals(leadership, begun, is_replicated);
        is_replicated
    };
    let checking = async {
        match has_callers {
            true => check(&node.consensus, serving).await,
            false => Ok(leadership),
        }
    };
    let (is_replicated, checked) = tokio::join!(replicating, checking);
    let confirmed = checked?;
    if confirmed != leadership {
        return Err(CheckError::NotLeader);
    }
    if !is_replicated {
        return Err(CheckError::NoQuorum);
    }
    Ok(leadership)
}
