//! The follower's background task, which asks the nodes for bundles and for proofs of a quorum.
//!
//! Invariant: no fetch waits for the caller's threads, because a guard blocks its thread until a
//! fetch has ended. So the task has its own thread, runtime and connections.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use backon::{BackoffBuilder as _, ConstantBuilder};
use epoch_core::{Bundle, BundleRank, SignedBundle, StatementError, Trust, TrustError};
use epoch_proto::v1::quorum_service_client::QuorumServiceClient;
use epoch_proto::{ClusterName, v1};
use futures::{StreamExt as _, stream};
use tokio::runtime::{Builder, Handle};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::chain::{BundleChain, ChainError};
use super::cut_off::Rivals;
use super::schedule::Turn;
use super::{INTERVAL_MAX, SharedFollower, store};
use crate::transport::pool::{NodePool, RemoteNode};
use crate::transport::status::within;

/// The thread's name. Linux allows at most 15 bytes.
const THREAD_NAME: &str = "epoch-trust";

pub(super) struct Fetcher {
    shared: Arc<SharedFollower>,
    /// The configured nodes, on connections that serve only this task.
    own_nodes: Vec<Arc<RemoteNode>>,
    rivals: Rivals,
}

/// What the nodes have offered in one fetch.
#[derive(Debug, Default)]
struct Offers {
    has_valid_chain: bool,
    /// Whether a majority of the configured nodes had a valid chain.
    has_majority: bool,
    /// The highest rank of a rival: see `cut_off.rs`.
    rival: Option<BundleRank>,
}

/// How much a fetch has found out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FetchOutcome {
    /// No node had a valid chain.
    Failed,
    /// Only a minority had one. A node that has lost the others still serves a retired key.
    Unconfirmed,
    /// The trusted bundle is the newest: of a majority, one node has that, or a quorum has said so.
    Confirmed,
}

/// Why one node's chain was not adopted.
#[derive(Debug, thiserror::Error)]
enum BundleFetchError {
    #[error(transparent)]
    Read(#[from] ChainError),
    #[error(transparent)]
    Trust(#[from] TrustError),
    #[error("{0}")]
    Rival(TrustError, BundleRank),
}

impl Fetcher {
    pub(super) fn new(shared: Arc<SharedFollower>) -> Self {
        Self {
            shared,
            own_nodes: Vec::new(),
            rivals: Rivals::new(now_s()),
        }
    }

    /// Starts the fetch loop, which runs until `stop`. Nothing starts before the first poll.
    pub(super) async fn start(self, fetched: watch::Sender<u64>, stop: CancellationToken) {
        let is_in_memory = self.shared.client.transport().options.connector.is_some();
        let follow = stop.run_until_cancelled_owned(self.run(fetched));
        if is_in_memory {
            // A test's in-memory connections belong to the current runtime.
            follow.await;
            return;
        }
        let report = |error: io::Error| tracing::error!(%error, "no trust bundles can be fetched");
        let run = move || match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime.block_on(follow).unwrap_or_default(),
            Err(error) => report(error),
        };
        if let Err(error) = thread::Builder::new()
            .name(THREAD_NAME.to_owned())
            .spawn(run)
        {
            report(error);
        }
    }

    /// The fetch loop. It publishes the number of each finished fetch in `fetched`.
    async fn run(mut self, fetched: watch::Sender<u64>) {
        let shared = Arc::clone(&self.shared);
        shared.runtime.get_or_init(Handle::current);
        let mut had_succeeded = true;
        loop {
            let turn = shared.schedule.begin();
            let outcome = tokio::select! {
                outcome = Box::pin(self.fetch(turn)) => outcome,
                never = shared.schedule.tick() => never,
            };
            let succeeded = outcome != FetchOutcome::Failed;
            if had_succeeded && !succeeded {
                tracing::warn!("no node has valid trust bundles; keeping the last one");
            }
            had_succeeded = succeeded;
            // A follower that is cut off refuses everything, so its callers have no reason to wait.
            let ends_wait = outcome == FetchOutcome::Confirmed || shared.is_cut_off();
            shared.schedule.end(turn, ends_wait);
            fetched.send_replace(turn.number);
            shared.schedule.pause(self.interval()).await;
        }
    }

    fn bundle(&self) -> Option<Bundle> {
        self.shared.verifier.verifier().trust()?.bundle().cloned()
    }

    /// Returns the time until the next fetch. It is random, so that resources do not all fetch at
    /// once, and at most half of the bundle's `max_age`.
    fn interval(&self) -> Duration {
        let age = self.bundle().map(|bundle| bundle.terms().max_age_s);
        let age = age.map(Duration::from_secs);
        let shortest = age.map_or(INTERVAL_MAX, |age| INTERVAL_MAX.min(age / 2)) / 2;
        let spread = ConstantBuilder::default()
            .with_delay(shortest)
            .with_jitter();
        spread.build().next().unwrap_or(shortest)
    }

    /// Adopts what is new, decides whether the follower is cut off, and stores both.
    async fn fetch(&mut self, turn: Turn) -> FetchOutcome {
        let nodes = self.nodes(turn).await;
        let Some(before) = self.shared.verifier.trust() else {
            return FetchOutcome::Failed;
        };
        let was_astray = self.is_client_astray(&before);
        let is_thorough = turn.is_on_demand || was_astray;
        let offers = self.ask(&nodes, &before, turn, is_thorough).await;
        let Some(after) = self.shared.verifier.trust() else {
            return FetchOutcome::Failed;
        };
        let was_cut_off = self.shared.is_cut_off();
        let rivals = &mut self.rivals;
        let is_rivalled = offers
            .rival
            .is_some_and(|rank| rivals.record(rank, &after, now_s()));
        let is_in_doubt = is_rivalled || (was_cut_off && !rivals.are_outdated(&before, &after));
        let is_astray = was_astray && self.is_client_astray(&after);
        // Most endpoints may lead nowhere, as the default ones do for a cluster of one node.
        let is_unconfirmed = turn.is_behind && !offers.has_majority;
        let has_quorum = (is_in_doubt || is_astray || is_unconfirmed)
            && offers.has_valid_chain
            && self.has_quorum(&nodes, &after).await;
        if has_quorum
            && is_astray
            && let Some(name) = name_of(&after)
        {
            self.pool().return_to(name);
        }
        let is_cut_off = is_in_doubt && !has_quorum;
        self.shared.is_cut_off.store(is_cut_off, Ordering::Relaxed);
        if after != before || is_cut_off != was_cut_off {
            self.save(move |path| store::save_with_mark(&after, is_cut_off, path))
                .await;
        }
        if offers.has_majority || has_quorum {
            FetchOutcome::Confirmed
        } else if offers.has_valid_chain {
            FetchOutcome::Unconfirmed
        } else {
            FetchOutcome::Failed
        }
    }

    /// The client's pool. It is never reconnected from here, because the client's calls would then
    /// run on this thread, and break when the follower is dropped.
    fn pool(&self) -> Arc<NodePool> {
        self.shared.client.transport().last_pool()
    }

    /// Returns the nodes to ask, starting at a different one each time.
    async fn nodes(&mut self, turn: Turn) -> Vec<Arc<RemoteNode>> {
        let pool = self.pool();
        // Connect anew after a freeze. The nodes have closed the idle connections meanwhile, or a
        // firewall has forgotten them.
        if turn.is_first_awake {
            self.own_nodes = pool.for_follower();
        }
        if let Err(error) = pool.look_up_endpoints().await {
            tracing::debug!(%error, "no trust bundles from any node");
            return Vec::new();
        }
        let leader = pool.known().into_iter().skip(self.own_nodes.len());
        let mut nodes: Vec<_> = self.own_nodes.iter().cloned().chain(leader).collect();
        let first = usize::try_from(turn.number).unwrap_or(0) % nodes.len().max(1);
        nodes.rotate_left(first);
        nodes
    }

    /// Whether the client's other calls have gone on to a later incarnation than the trusted one.
    /// If that was a trial restore, the client would refuse the real cluster for good.
    fn is_client_astray(&self, trust: &Trust) -> bool {
        let home = self.pool().home();
        let names = home.zip(name_of(trust));
        names.is_some_and(|(home, trusted)| home != trusted && home.continues(trusted))
    }

    /// Asks the nodes in turn, until one has a valid chain. If `is_thorough`, one chain must be
    /// newer too.
    ///
    /// While the follower is behind, it needs a majority. Its callers wait, so it asks all at once.
    async fn ask(
        &self,
        nodes: &[Arc<RemoteNode>],
        before: &Trust,
        turn: Turn,
        is_thorough: bool,
    ) -> Offers {
        let mut fetches = Vec::new();
        for node in nodes {
            fetches.push(async move { (node, self.fetch_from(node, before).await) });
        }
        let at_once = if turn.is_behind { nodes.len() } else { 1 };
        let mut answers = stream::iter(fetches).buffer_unordered(at_once.max(1));
        let mut offers = Offers::default();
        let mut own_answers = 0;
        let mut has_newer = false;
        while let Some((node, answer)) = answers.next().await {
            let endpoint = &node.endpoint;
            match answer {
                Ok(newer) => {
                    // The leader's own address does not count: it may lead to a configured node.
                    if self.own_nodes.iter().any(|own| Arc::ptr_eq(own, node)) {
                        own_answers += 1;
                    }
                    offers.has_valid_chain = true;
                    offers.has_majority = own_answers * 2 > self.own_nodes.len();
                    has_newer |= newer;
                    if (offers.has_majority || !turn.is_behind) && (has_newer || !is_thorough) {
                        break;
                    }
                }
                Err(error @ BundleFetchError::Trust(TrustError::Fork { .. })) => {
                    tracing::error!(node = %endpoint, %error, "the trust bundles are forked");
                }
                Err(BundleFetchError::Read(ChainError::Call(error))) => {
                    tracing::debug!(node = %endpoint, %error, "no trust bundles from this node");
                }
                Err(error) => {
                    if let BundleFetchError::Rival(_, rank) = error {
                        offers.rival = offers.rival.max(Some(rank));
                    }
                    tracing::warn!(node = %endpoint, %error, "a node's trust bundles are refused");
                }
            }
        }
        offers
    }

    /// Adopts one node's bundles and statements. Returns whether any was new. `before` is the trust
    /// with which this fetch began.
    async fn fetch_from(
        &self,
        node: &RemoteNode,
        before: &Trust,
    ) -> Result<bool, BundleFetchError> {
        let (client, verifier) = (&self.shared.client, &self.shared.verifier);
        let current = self.bundle();
        // Fetch the newest known bundle too, to detect a node that has a different bundle with that
        // number.
        let known = current.as_ref().map_or(0, |bundle| bundle.rank().sequence);
        let after = known.saturating_sub(1);
        let mut chain = BundleChain::read_from(client, node, after).await?;
        let adopt = |bundles: &[SignedBundle]| match verifier.adopt(bundles) {
            // A node that another has overtaken in this fetch still counts toward the majority.
            // Otherwise the order of the answers would decide.
            Err(TrustError::Rollback { .. }) if before.clone().adopt(bundles).is_ok() => Ok(false),
            adopted => adopted,
        };
        let mut adopted = adopt(&chain.bundles);
        if after > 0 && adopted.is_err() {
            // Read from the start: the chain may belong to a new incarnation, or the root key may
            // have restarted it.
            chain = BundleChain::read_from(client, node, 0).await?;
            adopted = adopt(&chain.bundles);
        }
        let has_new_signer = |offered: &Bundle| {
            let is_known = |kid| current.as_ref().is_some_and(|own| own.find(kid).is_some());
            let mut keys = offered.keys().iter();
            keys.any(|key| key.since_s <= now_s() && !is_known(key.key.id()))
        };
        let mut newer = adopted.map_err(|error| match (&error, chain.bundles.last()) {
            (TrustError::OtherRoot { .. }, Some(newest)) if has_new_signer(newest.bundle()) => {
                BundleFetchError::Rival(error, newest.bundle().rank())
            }
            _ => error.into(),
        })?;
        for statement in &chain.statements {
            match verifier.adopt_statement(statement, epoch_os::clock::unix_ms()) {
                Ok(adopted) => newer |= adopted,
                Err(StatementError::ForTheCluster | StatementError::Expired { .. }) => {}
                Err(error) => {
                    let node = &node.endpoint;
                    tracing::warn!(%node, %error, "an operator's statement is refused");
                }
            }
        }
        Ok(newer)
    }

    /// Whether a node proves that the cluster of the trusted bundle has a quorum now.
    async fn has_quorum(&self, nodes: &[Arc<RemoteNode>], trust: &Trust) -> bool {
        let Some(bundle) = trust.bundle() else {
            return false;
        };
        let limit = self.shared.client.transport().options.attempt_timeout;
        for node in nodes {
            let challenge = Uuid::new_v4().to_string();
            let request = v1::ProveQuorumRequest {
                challenge: challenge.clone(),
            };
            let mut service = QuorumServiceClient::new(node.channel.clone());
            let node = &node.endpoint;
            match within(limit, service.prove(request)).await {
                Ok(answer) if bundle.is_quorum_proof(&challenge, &answer.get_ref().proof) => {
                    return true;
                }
                Ok(_) => tracing::debug!(%node, "this node's proof is not for the trusted bundle"),
                Err(status) => tracing::debug!(%node, %status, "this node proves no quorum"),
            }
        }
        false
    }

    /// Calls `write` with the trust file's path, if there is one. After a failure, the next change
    /// writes again.
    async fn save(&self, write: impl FnOnce(&Path) -> io::Result<()> + Send + 'static) {
        let Some(path) = &self.shared.settings.file else {
            return;
        };
        let to = path.clone();
        let saved = spawn_blocking(move || write(&to)).await;
        if let Err(error) = saved.unwrap_or_else(|ended| Err(io::Error::other(ended))) {
            let path = path.display();
            tracing::error!(%path, %error, "trust is not stored: a restart could roll it back");
        }
    }
}

fn name_of(trust: &Trust) -> Option<ClusterName> {
    let terms = trust.bundle()?.terms();
    Some(ClusterName {
        cluster: terms.cluster,
        incarnation: terms.incarnation,
    })
}

fn now_s() -> u64 {
    epoch_os::clock::unix_ms() / 1_000
}
