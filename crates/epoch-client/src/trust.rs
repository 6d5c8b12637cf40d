//! Verifying certificates in a resource, with trust bundles followed from a pinned root key.

mod chain;
mod cut_off;
mod fetcher;
mod schedule;
mod settings;
mod store;

use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use epoch_core::{CachedVerifier, Certificate, Pins, Trust, TrustError, VerifyError};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};
use uuid::Uuid;

use self::fetcher::Fetcher;
use self::schedule::Schedule;
use crate::client::Client;

pub use self::settings::{REFETCH_AFTER_DEFAULT, TrustSettings};
pub use self::store::TrustFileError;

/// The longest pause between two fetches, and so about how long a retired key is still trusted. A
/// fetch usually reads one bundle. Failures do not lengthen the pause, because a cluster that was
/// silent may come back from a restore, with other keys.
pub(crate) const INTERVAL_MAX: Duration = Duration::from_secs(5);
/// How long a change of pins waits for a fetch under the old pins.
const LAST_FETCH_WITHIN: Duration = Duration::from_secs(2);
/// The shortest time between two fetches for certificates that name a later incarnation. After a
/// restore, every holder has such a certificate.
const REFETCH_AFTER_RESTORE: Duration = Duration::from_secs(1);
/// How often a blocked guard checks whether the follower has caught up.
const BLOCKED_POLL: Duration = Duration::from_millis(5);

/// Verifies certificates under a pinned root key, and fetches trust bundles in the background.
/// Cheap to clone: clones share the trust, and dropping the last one stops the fetches.
///
/// The follower fetches at its start, then at least every 5 s, and when
/// a certificate has an unknown key. While no node answers, it uses its last bundle until that
/// expires; then it refuses everything. It skips a node that offers earlier bundles than it has seen.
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
    schedule: Schedule,
    /// The fetcher's runtime. It provides the timer for a caller of `verify` that has none.
    runtime: OnceLock<Handle>,
    /// See [`TrustFollower::is_cut_off`].
    is_cut_off: AtomicBool,
}

impl SharedFollower {
    fn is_cut_off(&self) -> bool {
        self.is_cut_off.load(Ordering::Relaxed)
    }

    fn has_bundle(&self) -> bool {
        let verifier = self.verifier.verifier();
        verifier.trust().and_then(Trust::bundle).is_some()
    }

    /// Whether certificates may be verified. While the follower is behind, this blocks for as long
    /// as [`TrustFollower::verify`] would wait.
    fn is_current(&self) -> bool {
        if let Some(limit) = self.schedule.behind() {
            if !self.has_bundle() {
                return false;
            }
            let deadline = epoch_os::clock::boot() + limit;
            loop {
                std::thread::sleep(BLOCKED_POLL);
                match self.schedule.behind() {
                    None => break,
                    Some(_) if epoch_os::clock::boot() > deadline => return false,
                    Some(_) => {}
                }
            }
        }
        !self.is_cut_off()
    }
}

impl TrustFollower {
    /// Starts following, from the trust file if there is one. Returns after the first fetch, even
    /// if that failed: it is retried in the background.
    ///
    /// `pins` is one pin or a list. The follower goes on to a later pin once the cluster has that
    /// root key, and then refuses the earlier ones.
    ///
    /// Call this within a tokio runtime. The fetches have a thread of their own, so they go on
    /// while that runtime is blocked, and after it has shut down.
    ///
    /// # Errors
    /// The trust file is unreadable or damaged. Without it a rollback would go unnoticed, so the
    /// operator must accept that by removing the file.
    pub async fn start(
        client: Client,
        pins: Pins,
        settings: TrustSettings,
    ) -> Result<Self, TrustFileError> {
        let (trust, is_cut_off) = match &settings.file {
            Some(path) => {
                let trust = store::load(pins, path)?;
                let is_cut_off = store::load_cut_off(&trust, path)?;
                (trust, is_cut_off)
            }
            None => (Trust::new(pins), false),
        };
        // A secret, mostly random key for the cache's hash.
        let hash_key = Uuid::new_v4().into_bytes();
        let clock = client.transport().options.clock.clone();
        let shared = Arc::new_cyclic(|shared: &Weak<SharedFollower>| {
            let shared = AssertUnwindSafe(shared.clone());
            let verifier = CachedVerifier::new(settings.verifier(trust), &hash_key)
                .only_while(move || shared.upgrade().is_none_or(|shared| shared.is_current()));
            SharedFollower {
                verifier: Arc::new(verifier),
                schedule: Schedule::new(clock),
                runtime: OnceLock::new(),
                is_cut_off: AtomicBool::new(is_cut_off),
                client,
                settings,
            }
        });
        let (sender, mut fetched) = watch::channel(0);
        let stop = CancellationToken::new();
        tokio::spawn(Fetcher::new(Arc::clone(&shared)).start(sender, stop.clone()));
        let guard = Arc::new(stop.drop_guard());
        // This fails only if the fetcher could not start.
        drop(fetched.wait_for(|number| *number >= 1).await);
        Ok(Self {
            shared,
            fetched,
            _guard: guard,
        })
    }

    /// Verifies `token` at `now_ms` (milliseconds since 1970). If its key is unknown or the bundle
    /// has expired, this first fetches the chain, at most once in [`TrustSettings::refetch_after`].
    /// For a certificate that names a later incarnation, it does so at most once a second.
    ///
    /// After the start, and if the process was frozen and missed a fetch, a key may have been
    /// retired meanwhile. Calls then wait until a majority of the client's endpoints has answered a
    /// new fetch. After 10 s without that, the cluster counts as down, and the last bundle is used.
    ///
    /// # Errors
    /// The same errors as [`Verifier::verify`](epoch_core::Verifier::verify). The error is
    /// [`VerifyError::NoBundle`] while the follower [is cut off](Self::is_cut_off), or has not
    /// tried every node within those 10 s. If [`VerifyError::is_undecided`], let the caller retry.
    pub async fn verify(&self, token: &str, now_ms: u64) -> Result<Arc<Certificate>, VerifyError> {
        self.catch_up().await?;
        let mut verified = self.verifier().verify(token, now_ms);
        if let Some(cool_down) = self.cool_down(verified.as_ref().err()) {
            self.fetch_ended(self.shared.schedule.demand(cool_down))
                .await;
            self.catch_up().await?;
            verified = self.verifier().verify(token, now_ms);
        }
        verified
    }

    /// If a fetch may cure `error`, returns the shortest time between two such fetches.
    fn cool_down(&self, error: Option<&VerifyError>) -> Option<Duration> {
        let usual = self.shared.settings.refetch_after;
        match error? {
            VerifyError::IncarnationUnknown { .. } => Some(usual.min(REFETCH_AFTER_RESTORE)),
            other => other.needs_newer_keys().then_some(usual),
        }
    }

    /// Waits while the follower is behind: see `trust/schedule.rs`. Fails if it still is.
    /// A follower without a bundle refuses everything, so its callers have no reason to wait.
    async fn catch_up(&self) -> Result<(), VerifyError> {
        let schedule = &self.shared.schedule;
        let Some(limit) = schedule.behind().filter(|_| self.shared.has_bundle()) else {
            return Ok(());
        };
        let mut fetched = self.fetched.clone();
        // This also ends if the fetcher has stopped, and no fetch will come.
        let caught_up =
            async { while schedule.behind().is_some() && fetched.changed().await.is_ok() {} };
        let caught_up = {
            let runtime = self.shared.runtime.get().ok_or(VerifyError::NoBundle)?;
            let _in_runtime = runtime.enter();
            timeout(limit, caught_up)
        };
        caught_up.await.ok();
        match schedule.behind() {
            None => Ok(()),
            Some(_) => Err(VerifyError::NoBundle),
        }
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
        let fetched = self.fetch_ended(self.shared.schedule.demand(Duration::ZERO));
        timeout(LAST_FETCH_WITHIN, fetched).await.ok();
        self.verifier().repin(pins)?;
        self.shared.schedule.demand(Duration::ZERO);
        Ok(())
    }

    /// Whether a node has a root key that none of the pins names, and signs with a key that this
    /// follower therefore cannot learn. A restore may have voided the keys that it knows, so
    /// [`verify`](Self::verify) refuses everything.
    ///
    /// This lasts until a node proves that the pinned cluster still has a quorum, or the follower
    /// adopts a later bundle. With a trust file, it also lasts across a restart.
    #[must_use]
    pub fn is_cut_off(&self) -> bool {
        self.shared.is_cut_off()
    }

    /// Returns the underlying verifier, for guards and other callers that are not async.
    /// After the last clone of the follower is dropped, it gets no new bundles.
    ///
    /// After a freeze, it blocks its thread for as long as [`verify`](Self::verify) waits.
    /// Unlike `verify`, it does not fetch for an unknown key.
    #[must_use]
    pub fn verifier(&self) -> &Arc<CachedVerifier> {
        &self.shared.verifier
    }
}
