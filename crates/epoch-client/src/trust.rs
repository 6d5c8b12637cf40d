//! Verifying certificates in a resource, with trust bundles followed from a pinned root key.

mod chain;
mod refetch;
mod settings;
mod store;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use backon::{BackoffBuilder as _, ConstantBuilder};
use epoch_core::{
    BundleRank, CachedVerifier, Certificate, Pin, Pins, StatementError, Trust, TrustError,
    VerifyError,
};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};
use uuid::Uuid;

use self::chain::{BundleChain, ChainError};
use self::refetch::RefetchLimiter;
use crate::client::Client;
use crate::transport::pool::RemoteNode;

pub use self::settings::{REFETCH_AFTER_DEFAULT, TrustSettings};
pub use self::store::TrustFileError;

/// The longest pause between two fetches, and so about how long a retired key is still trusted. A
/// fetch usually reads one bundle. Failures do not lengthen the pause, because a cluster that was
/// silent may come back from a restore, with other keys.
pub(crate) const INTERVAL_MAX: Duration = Duration::from_secs(5);
/// How long a change of pins waits for a fetch under the old pins.
const LAST_FETCH_WITHIN: Duration = Duration::from_secs(2);

/// Verifies certificates under a pinned root key, and fetches trust bundles in the background.
/// Cheap to clone: clones share the trust, and dropping the last one stops the fetches.
///
/// The follower fetches at its start, then at least every 5 s, and when
/// a certificate has an unknown key. While no node answers, it uses its last bundle until that
/// expires; then it refuses everything. It skips a node that offers older bundles than it has seen.
#[derive(Debug, Clone)]
pub struct TrustFollower {
    shared: Arc<SharedFollower>,
    fetched: watch::Receiver<u64>,
    /// Stops the background task when the last clone is dropped.
    _guard: Arc<DropGuard>,
}

/// What the handles and the background task share.
#[derive(Debug)]
struct SharedFollower {
    client: Client,
    settings: TrustSettings,
    verifier: Arc<CachedVerifier>,
    refetch: RefetchLimiter,
    /// Provides the timer for a caller of `verify` that is outside any tokio runtime.
    runtime: Handle,
    /// See [`TrustFollower::is_cut_off`].
    is_cut_off: AtomicBool,
}

/// Why one node's chain was not adopted.
#[derive(Debug, thiserror::Error)]
enum BundleFetchError {
    #[error(transparent)]
    Read(#[from] ChainError),
    #[error(transparent)]
    Trust(#[from] TrustError),
    /// The chain has another root key, and a signing key that the trusted bundle lacks.
    #[error(transparent)]
    CutOff(TrustError),
}

impl TrustFollower {
    /// Starts following, from the trust file if there is one. Returns after the first fetch, even
    /// if that failed: it is retried in the background.
    ///
    /// Call this within a tokio runtime. When that shuts down, fetches stop, and certificates
    /// verify until the bundle expires.
    ///
    /// # Errors
    /// The trust file is unreadable or damaged. Without it a rollback would go unnoticed, so the
    /// operator must accept that by removing the file.
    pub async fn start(
        client: Client,
        pin: Pin,
        settings: TrustSettings,
    ) -> Result<Self, TrustFileError> {
        Self::start_with_pins(client, pin.into(), settings).await
    }

    /// Like [`start`](Self::start), with a list of pins. The follower goes on to a later pin once
    /// the cluster has that root key, and then refuses the earlier ones.
    ///
    /// # Errors
    /// The same errors as [`start`](Self::start).
    pub async fn start_with_pins(
        client: Client,
        pins: Pins,
        settings: TrustSettings,
    ) -> Result<Self, TrustFileError> {
        let (trust, is_cut_off) = match &settings.file {
            Some(path) => {
                let trust = store::load(pins, path)?;
                let is_cut_off = store::load_cut_off(rank_of(&trust), path)?;
                (trust, is_cut_off)
            }
            None => (Trust::with_pins(pins), false),
        };
        // A secret, mostly random key for the cache's hash.
        let hash_key = Uuid::new_v4().into_bytes();
        let clock = client.transport().options.clock.clone();
        let shared = Arc::new(SharedFollower {
            verifier: Arc::new(CachedVerifier::new(settings.verifier(trust), &hash_key)),
            refetch: RefetchLimiter::new(settings.refetch_after, clock),
            runtime: Handle::current(),
            is_cut_off: AtomicBool::new(is_cut_off),
            client,
            settings,
        });
        let (sender, mut fetched) = watch::channel(0);
        let stop = CancellationToken::new();
        let follow = Arc::clone(&shared).follow(sender);
        tokio::spawn(stop.clone().run_until_cancelled_owned(follow));
        let guard = Arc::new(stop.drop_guard());
        // This fails only if the runtime is shutting down.
        drop(fetched.wait_for(|number| *number >= 1).await);
        Ok(Self {
            shared,
            fetched,
            _guard: guard,
        })
    }

    /// Verifies `token` at `now_ms` (milliseconds since 1970). If its key is unknown or the bundle
    /// has expired, this first fetches the chain, at most once in [`TrustSettings::refetch_after`].
    ///
    /// If the process was frozen and missed a fetch, a key may have been retired meanwhile. Calls
    /// then wait until one fetch has ended, whether or not it succeeds, and for at most 10 s.
    ///
    /// # Errors
    /// The same errors as [`Verifier::verify`](epoch_core::Verifier::verify).
    pub async fn verify(&self, token: &str, now_ms: u64) -> Result<Arc<Certificate>, VerifyError> {
        if let Some((number, limit)) = self.shared.refetch.catch_up() {
            let caught_up = {
                let _in_runtime = self.shared.runtime.enter();
                timeout(limit, self.fetch_ended(number))
            };
            caught_up.await.ok();
        }
        match self.verifier().verify(token, now_ms) {
            Err(error) if error.needs_newer_keys() => {}
            verified => return verified,
        }
        self.fetch_ended(self.shared.refetch.request()).await;
        self.verifier().verify(token, now_ms)
    }

    /// Waits until the fetch with this number has ended.
    async fn fetch_ended(&self, number: u64) {
        let mut fetched = self.fetched.clone();
        // Ignore errors: if the task has ended, no newer keys will come.
        drop(fetched.wait_for(|last| *last >= number).await);
    }

    /// Continues under other pins of the same cluster. If the pin in use is not among them,
    /// certificates verify again after the next fetch, which begins at once.
    ///
    /// # Errors
    /// The pins are another cluster's.
    pub async fn repin(&self, pins: Pins) -> Result<(), TrustError> {
        // Fetch first. If that leads on to one of the new pins, the change drops no bundle.
        let fetched = self.fetch_ended(self.shared.refetch.request_now());
        timeout(LAST_FETCH_WITHIN, fetched).await.ok();
        self.verifier().repin(pins)?;
        self.shared.refetch.request_now();
        Ok(())
    }

    /// Whether the cluster has a root key that none of the pins names, and signs with a key that
    /// this follower therefore cannot learn. Genuine certificates are then refused. This lasts
    /// until the follower adopts another bundle, and with a trust file also across a restart.
    #[must_use]
    pub fn is_cut_off(&self) -> bool {
        self.shared.is_cut_off.load(Ordering::Relaxed)
    }

    /// Returns the underlying verifier, for guards and for callers that cannot wait for a fetch.
    /// After the last clone of the follower is dropped, it gets no new bundles.
    #[must_use]
    pub fn verifier(&self) -> &Arc<CachedVerifier> {
        &self.shared.verifier
    }
}

impl SharedFollower {
    /// The fetch loop. It publishes the number of each finished fetch in `fetched`.
    async fn follow(self: Arc<Self>, fetched: watch::Sender<u64>) {
        let mut had_succeeded = true;
        loop {
            let (number, on_demand) = self.refetch.begin();
            let succeeded = self.fetch(number, on_demand).await;
            if had_succeeded && !succeeded {
                tracing::warn!("no node has valid trust bundles; keeping the last one");
            }
            had_succeeded = succeeded;
            let interval = self.interval();
            self.refetch.expect_step_within(interval);
            fetched.send_replace(number);
            tokio::select! {
                () = sleep(interval) => {}
                () = self.refetch.requested() => {}
            }
        }
    }

    /// Returns the time until the next fetch. It is random, so that resources do not all fetch at
    /// once, and at most half of the bundle's `max_age`.
    fn interval(&self) -> Duration {
        let trust = self.verifier.trust();
        let bundle = trust.as_ref().and_then(Trust::bundle);
        let age = bundle.map(|bundle| Duration::from_secs(bundle.terms().max_age_s));
        let shortest = age.map_or(INTERVAL_MAX, |age| INTERVAL_MAX.min(age / 2)) / 2;
        let spread = ConstantBuilder::default()
            .with_delay(shortest)
            .with_jitter();
        spread.build().next().unwrap_or(shortest)
    }

    /// Tries the nodes in turn until one has a valid chain, starting at a different node each time.
    /// An on-demand fetch continues until a node has a newer chain. Returns whether any node's
    /// chain was valid.
    async fn fetch(&self, number: u64, on_demand: bool) -> bool {
        let options = &self.client.transport().options;
        self.refetch.expect_step_within(options.deadline);
        if let Err(error) = self.client.look_up_endpoints().await {
            tracing::debug!(%error, "no trust bundles from any node");
            return false;
        }
        let mut nodes = self.client.transport().pool().known();
        let first = usize::try_from(number).unwrap_or(0) % nodes.len().max(1);
        nodes.rotate_left(first);
        let (mut succeeded, mut is_cut_off) = (false, false);
        let before = self.rank();
        for node in nodes {
            self.refetch.expect_step_within(options.attempt_timeout);
            let endpoint = &node.endpoint;
            match self.fetch_from(&node).await {
                Ok(newer) => {
                    succeeded = true;
                    if newer || !on_demand {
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
                    is_cut_off |= matches!(error, BundleFetchError::CutOff(_));
                    tracing::warn!(node = %endpoint, %error, "a node's trust bundles are refused");
                }
            }
        }
        // Only another bundle ends a cut-off. A node that a restore left behind still serves the old one.
        if self.rank() != before {
            self.set_cut_off(false).await;
        } else if is_cut_off && !succeeded {
            self.set_cut_off(true).await;
        }
        succeeded
    }

    /// Returns the rank of the trusted bundle.
    fn rank(&self) -> Option<BundleRank> {
        self.verifier.trust().as_ref().and_then(rank_of)
    }

    /// Adopts one node's bundles and statements. Returns whether any was new.
    async fn fetch_from(&self, node: &RemoteNode) -> Result<bool, BundleFetchError> {
        let trust = self.verifier.trust();
        let current = trust.as_ref().and_then(Trust::bundle);
        // Fetch the newest known bundle too, to detect a node that has a different bundle with that
        // number.
        let after = current.map_or(0, |bundle| bundle.rank().sequence.saturating_sub(1));
        let mut chain = BundleChain::read_from(&self.client, node, after).await?;
        let mut adopted = self.verifier.adopt(&chain.bundles);
        if after > 0 && adopted.is_err() {
            // Read from the start: the chain may belong to a new incarnation, or the root key may
            // have restarted it.
            chain = BundleChain::read_from(&self.client, node, 0).await?;
            adopted = self.verifier.adopt(&chain.bundles);
        }
        let has_new_signer = || {
            let now_s = epoch_clock::unix_ms() / 1_000;
            let newest = chain.bundles.last().into_iter();
            let mut keys = newest.flat_map(|newest| newest.bundle().keys());
            let is_known = |kid| current.is_some_and(|bundle| bundle.find(kid).is_some());
            keys.any(|key| key.since_s <= now_s && !is_known(key.key.id()))
        };
        let mut newer = adopted.map_err(|error| match error {
            TrustError::OtherRoot { .. } if has_new_signer() => BundleFetchError::CutOff(error),
            _ => error.into(),
        })?;
        for statement in &chain.statements {
            match self
                .verifier
                .adopt_statement(statement, epoch_clock::unix_ms())
            {
                Ok(adopted) => newer |= adopted,
                Err(StatementError::ForTheCluster | StatementError::Expired { .. }) => {}
                Err(error) => {
                    let node = &node.endpoint;
                    tracing::warn!(%node, %error, "an operator's statement is refused");
                }
            }
        }
        if newer && let Some(trust) = self.verifier.trust() {
            self.save(move |path| store::save(&trust, path)).await;
        }
        Ok(newer)
    }

    async fn set_cut_off(&self, is_cut_off: bool) {
        if self.is_cut_off.swap(is_cut_off, Ordering::Relaxed) != is_cut_off {
            let bundle = self.rank();
            self.save(move |path| match is_cut_off {
                true => store::save_cut_off(bundle, path),
                false => store::remove_cut_off(path),
            })
            .await;
        }
    }

    /// Calls `write` with the trust file's path, if there is one. After a failure, the next change
    /// writes again.
    async fn save(&self, write: impl FnOnce(&Path) -> io::Result<()> + Send + 'static) {
        let Some(path) = &self.settings.file else {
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

fn rank_of(trust: &Trust) -> Option<BundleRank> {
    trust.bundle().map(|bundle| bundle.rank())
}
