//! The cluster's trust bundles, cached for writers that deliver them to their guards.
//!
//! The cache is refreshed by its use, and not by a timer. So it also serves grants and processes
//! that end before a timer would fire, and a client that writes to no guard makes no call for it.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use epoch_core::SignedBundle;
use epoch_proto::v1;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::Client;
use crate::error::Error;
use crate::sync::lock;

/// A caller waits for a check if the last successful one began longer ago than this.
const FRESH_FOR: Duration = Duration::from_secs(5);
/// How long after its start a check may delay a caller.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// The least time between two checks. It is so short that a frequent caller never waits.
const CHECK_INTERVAL: Duration = FRESH_FOR.saturating_sub(WAIT_MAX);

/// The trust bundles and the operator's statements, as a node served them. Nothing is verified.
#[derive(Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TrustChain {
    /// The bundles, oldest first.
    pub bundles: Vec<SignedBundle>,
    /// The operator's statements.
    pub statements: Vec<String>,
}

#[derive(Debug, Default)]
pub(super) struct TrustChainCache(Mutex<CacheState>);

#[derive(Debug, Default)]
struct CacheState {
    chain: Arc<TrustChain>,
    /// When the check began that last confirmed `chain`.
    confirmed: Option<Instant>,
    /// When the latest check began, and a token that its end cancels.
    check: Option<(Instant, CancellationToken)>,
    /// Whether the last finished check has failed. Nobody waits for a cluster that is down.
    has_failed: bool,
}

impl Client {
    /// Returns the cluster's trust bundles as they were at most 5 s ago. Call this before each
    /// write, and deliver the result to the guard, which then learns of retired keys and restores.
    ///
    /// This asks the cluster at most once in 4 s. A frequent caller never waits for the answer, and
    /// any other waits for at most 1 s. While the cluster does not answer, this returns the last
    /// known chain, which is empty at first.
    pub async fn trust_chain(&self) -> Arc<TrustChain> {
        if let Some((deadline, ended)) = self.check_trust_chain() {
            let _ended_or_late = timeout_at(deadline, ended.cancelled()).await;
        }
        Arc::clone(&lock(&self.0.trust_chain.0).chain)
    }

    /// Starts a check if one is due. Returns the check that the caller should wait for, if any.
    fn check_trust_chain(&self) -> Option<(Instant, CancellationToken)> {
        let mut state = lock(&self.0.trust_chain.0);
        let now = Instant::now();
        let is_over = |(began, ended): &(Instant, CancellationToken)| {
            ended.is_cancelled() && now >= *began + CHECK_INTERVAL
        };
        if state.check.as_ref().is_none_or(is_over) {
            let ended = CancellationToken::new();
            state.check = Some((now, ended.clone()));
            let check = self.clone().refresh(Arc::clone(&state.chain), now);
            let ending = ended.drop_guard();
            tokio::spawn(async move {
                Box::pin(check).await;
                drop(ending);
            });
        }
        let is_fresh = state.confirmed.is_some_and(|at| now < at + FRESH_FOR);
        if is_fresh || state.has_failed {
            return None;
        }
        let (began, ended) = state.check.clone()?;
        Some((began + WAIT_MAX, ended)).filter(|(deadline, _)| now < *deadline)
    }

    async fn refresh(self, known: Arc<TrustChain>, began: Instant) {
        let read = self.read_unless_unchanged(known).await;
        let mut state = lock(&self.0.trust_chain.0);
        state.has_failed = read.is_err();
        match read {
            Ok(chain) => {
                state.chain = chain;
                state.confirmed = Some(began);
            }
            Err(error) => tracing::debug!(%error, "the trust bundles were not read"),
        }
    }

    /// Reads the whole chain, unless it still ends as `known` does. The number of the newest bundle
    /// would not show that, because a restore starts the numbers anew.
    async fn read_unless_unchanged(
        &self,
        known: Arc<TrustChain>,
    ) -> Result<Arc<TrustChain>, Error> {
        if let Some(newest) = known.bundles.last() {
            let after = newest.bundle().rank().sequence.saturating_sub(1);
            let page = self.bundle(v1::BundleRequest { after }).await?;
            if page.bundles == [newest.to_text()] && page.statements == known.statements {
                return Ok(known);
            }
        }
        let (bundles, statements) = self.bundles(0).await?;
        Ok(Arc::new(TrustChain {
            bundles,
            statements,
        }))
    }
}
