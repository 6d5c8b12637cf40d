//! What a leader remembers of its fetches of each issuer's keys. `issuer_keys.rs` makes them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use epochd_login::fetch::IssuerCredentials;
use epochd_machine::{IdentityText, IssuerKey, IssuerKeys};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Bounds how long a withdrawn key still works.
pub(super) const REFRESH_INTERVAL: Duration = Duration::from_secs(60);

/// How this leader's fetches from an issuer went.
#[derive(Debug, Clone, Default)]
pub struct FetchReport {
    /// The last success, in milliseconds since 1970.
    pub fetched_ms: Option<u64>,
    /// Why the latest fetch failed.
    pub error: Option<String>,
}

#[derive(Debug, Default)]
pub(super) struct FetchState {
    pub(super) begun: Option<Instant>,
    pub(super) begun_for_holder: Option<Instant>,
    /// Cancelled when the running fetch ends.
    pub(super) running: Option<CancellationToken>,
    /// Ids of keys and signatures that were presented since the latest fetch began.
    pub(super) wanted: BTreeSet<String>,
    /// Those that were presented before the last successful fetch began.
    pub(super) looked_for: BTreeSet<String>,
    /// The keys that fetches have added lately, and when.
    new_keys: BTreeMap<IssuerKey, Instant>,
    pub(super) report: FetchReport,
}

impl FetchState {
    /// A replica or a cache of the issuer may lack a new key for a while, which does not withdraw it.
    pub(super) fn with_new_keys(&mut self, known: &[IssuerKey], fetched: IssuerKeys) -> IssuerKeys {
        self.new_keys
            .retain(|key, added| known.contains(key) && added.elapsed() < REFRESH_INTERVAL);
        let added = fetched.iter().filter(|key| !known.contains(key));
        self.new_keys
            .extend(added.map(|key| (key.clone(), Instant::now())));
        let all = BTreeSet::from_iter(fetched.iter().chain(self.new_keys.keys()).cloned());
        IssuerKeys::new(Vec::from_iter(all)).unwrap_or(fetched)
    }
}

/// The fetches of one node.
#[derive(Debug)]
pub struct KeyFetches {
    pub(super) credentials: Vec<IssuerCredentials>,
    issuers: Mutex<BTreeMap<IdentityText, FetchState>>,
}

impl KeyFetches {
    pub(crate) fn new(credentials: Vec<IssuerCredentials>) -> Self {
        Self {
            credentials,
            issuers: Mutex::default(),
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, BTreeMap<IdentityText, FetchState>> {
        self.issuers.lock()
    }

    pub(super) fn with<T>(&self, issuer: &IdentityText, f: impl FnOnce(&mut FetchState) -> T) -> T {
        f(self.lock().entry(issuer.clone()).or_default())
    }

    /// How the fetches from `issuer` went.
    pub fn report(&self, issuer: &IdentityText) -> FetchReport {
        self.with(issuer, |state| state.report.clone())
    }

    /// Records a fetch that an operator's call has made and stored.
    pub fn record_success(&self, issuer: &IdentityText, now_ms: u64) {
        self.with(issuer, |state| {
            state.begun = Some(Instant::now());
            state.report = FetchReport {
                fetched_ms: Some(now_ms),
                error: None,
            };
        });
    }
}
