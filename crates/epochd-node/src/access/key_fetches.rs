//! This file holds what a leader remembers about its fetches of each issuer's keys. The fetches are
//! made in `issuer_keys.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::login::fetch::IssuerCredentials;
use epochd_machine::{IdentityText, IssuerKey, IssuerKeys};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// How often an issuer's keys are fetched. This bounds how long a withdrawn key still works.
pub(super) const REFRESH_INTERVAL: Duration = Duration::from_secs(60);

/// The results of this leader's fetches from one issuer.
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
    /// The ids that the next fetch will look for. They come from the tokens that were refused since
    /// the latest fetch began. Each id identifies an unknown key, or a signature that did not
    /// verify.
    pub(super) wanted: BTreeSet<String>,
    /// The ids that were in `wanted` when the last successful fetch began.
    pub(super) looked_for: BTreeSet<String>,
    /// The keys that fetches have added lately, and when.
    new_keys: BTreeMap<IssuerKey, Instant>,
    pub(super) report: FetchReport,
}

impl FetchState {
    /// Adds recently seen keys back to the `fetched` ones. A fetch may reach a replica or cache of
    /// the issuer that does not have a new key yet. That must not count as a withdrawal of the key.
    pub(super) fn with_new_keys(&mut self, known: &[IssuerKey], fetched: IssuerKeys) -> IssuerKeys {
        self.new_keys
            .retain(|key, added| known.contains(key) && added.elapsed() < REFRESH_INTERVAL);
        let added = fetched.iter().filter(|key| !known.contains(key));
        self.new_keys
            .extend(added.map(|key| (key.clone(), Instant::now())));
        let all: BTreeSet<_> = fetched
            .iter()
            .chain(self.new_keys.keys())
            .cloned()
            .collect();
        IssuerKeys::new(all.into_iter().collect::<Vec<_>>()).unwrap_or(fetched)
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

    /// The results of the fetches from `issuer`.
    pub fn report(&self, issuer: &IdentityText) -> FetchReport {
        self.with(issuer, |state| state.report.clone())
    }

    /// Records a successful fetch that was made, and stored, during an operator's call.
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
