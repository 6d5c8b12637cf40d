//! Follows leader hints without delaying calls.
//!
//! A hint names the address that a node advertises. From this client, that address may lead
//! nowhere, or to another cluster. So calls go there only after that address has answered a check
//! in the background. Until then they go to the configured nodes, which forward them.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::metadata::MetadataMap;

use super::{NodeChoice, NodePool, RemoteNode, Route};
use crate::sync::lock;
use crate::transport::endpoint::Endpoint;
use crate::transport::greeting::{AddressSource, check_health};
use crate::transport::status::{LEADER_KEY, describe, within};

/// How long leader hints to an unresponsive node are ignored. Followers keep naming a dead leader
/// until they have elected the next one, about a second later.
pub(super) const AVOID_FOR: Duration = Duration::from_secs(1);
/// The longest time for which a hint is ignored. That time starts at `AVOID_FOR`, and doubles with
/// each failed check.
const AVOID_FOR_MAX: Duration = Duration::from_secs(32);

/// The latest hint that was not followed at once.
#[derive(Debug)]
pub(super) struct HintCheck {
    endpoint: Endpoint,
    /// Cancelled when the check has ended.
    ended: CancellationToken,
    /// When the check failed, if it did.
    failed: Option<Instant>,
    /// How long the hint is ignored after a failed check.
    pause: Duration,
}

impl NodeChoice {
    /// Whether a leader hint can be ignored, because it says nothing new. That is true for nearly
    /// every answer, so this compares the hint as text, without parsing it.
    fn ignores(&self, hint: &str) -> bool {
        let names = |endpoint: &Endpoint| endpoint.authority() == hint;
        let is_avoided =
            |(node, since): &(Endpoint, Instant)| names(node) && since.elapsed() < AVOID_FOR;
        let is_checked = |check: &HintCheck| {
            names(&check.endpoint) && check.failed.is_none_or(|at| at.elapsed() < check.pause)
        };
        self.leader
            .as_ref()
            .is_some_and(|leader| names(&leader.endpoint))
            || self.avoided.as_ref().is_some_and(is_avoided)
            || self.check.as_ref().is_some_and(is_checked)
    }
}

impl NodePool {
    /// Follows the leader hint in an answer of `node`.
    pub(crate) fn answered(&self, node: &RemoteNode, metadata: &MetadataMap) {
        let Some(hint) = metadata.get(LEADER_KEY).and_then(|hint| hint.to_str().ok()) else {
            return;
        };
        let mut choice = lock(&self.route.choice);
        if choice.ignores(hint) {
            return;
        }
        let Some(endpoint) = node.endpoint.leader(hint) else {
            return;
        };
        let known = self
            .configured
            .iter()
            .find(|node| node.endpoint == endpoint);
        if let Some(known) = known.filter(|known| known.endpoint == node.endpoint) {
            return self.route.follow(&mut choice, Arc::clone(known));
        }
        let before = choice
            .check
            .take()
            .filter(|check| check.endpoint == endpoint);
        let mut check = HintCheck {
            endpoint: endpoint.clone(),
            ended: CancellationToken::new(),
            failed: None,
            pause: before.map_or(AVOID_FOR, |check| (check.pause * 2).min(AVOID_FOR_MAX)),
        };
        let connect = || self.connector.node(endpoint, AddressSource::LeaderHint);
        match known.cloned().map_or_else(connect, Ok) {
            Ok(hinted) => {
                // Allow one time-out each for connecting, for the greeting, and for the check
                // itself.
                let limit = self.connector.options.attempt_timeout * 3;
                let route = Arc::clone(&self.route);
                let ended = check.ended.clone().drop_guard();
                self.connector.runtime.spawn(async move {
                    route.check(hinted, limit).await;
                    drop(ended);
                });
            }
            Err(error) => {
                tracing::debug!(%error, "the leader's address cannot be used");
                check.failed = Some(Instant::now());
                check.ended.cancel();
            }
        }
        choice.check = Some(check);
    }

    /// Waits until the latest hint has been followed or rejected.
    pub(crate) async fn hint_checked(&self) {
        let ended = {
            let choice = lock(&self.route.choice);
            choice.check.as_ref().map(|check| check.ended.clone())
        };
        if let Some(ended) = ended {
            ended.cancelled().await;
        }
    }
}

impl Route {
    async fn check(&self, hinted: Arc<RemoteNode>, limit: Duration) {
        let answer = within(limit, Box::pin(check_health(hinted.channel.clone()))).await;
        let mut choice = lock(&self.choice);
        // Do nothing if a newer hint has replaced this one.
        let check = choice.check.as_mut();
        let Some(check) = check.filter(|check| check.endpoint == hinted.endpoint) else {
            return;
        };
        match answer {
            Ok(_metadata) => self.follow(&mut choice, hinted),
            Err(status) => {
                let node = &hinted.endpoint;
                let why = describe(&status);
                tracing::debug!(%node, why, "a leader hint is not followed");
                check.failed = Some(Instant::now());
            }
        }
    }

    fn follow(&self, choice: &mut NodeChoice, leader: Arc<RemoteNode>) {
        choice.leader = Some(leader);
        choice.check = None;
        self.leader_moved.notify_waiters();
    }
}
