//! This module determines which grants may have ended without the ledger knowing.
//!
//! **Invariant:** a certificate from before the *cutoff* passes only after its grant has been
//! confirmed as still held. A file that was restored from a backup lacks the latest fences, and
//! would otherwise admit a holder that has been replaced.
//!
//! A restored file cannot be distinguished from one that was only closed. So the cutoff is the
//! moment when the file was opened, or when its count of commits was seen to go back. The cluster
//! signs only current grants, so a certificate that is later by more than the clock skew needs no
//! confirmation.

use std::collections::BTreeSet;
use std::time::Instant;

use epoch_core::{Certificate, Epoch, Incarnation, SKEW_MS_DEFAULT, Scope};
use uuid::Uuid;

use crate::ledger::{Begun, Entry};

/// The most confirmed grants that are remembered. Beyond that, all are forgotten and must be
/// confirmed again.
const CONFIRMED_MAX: usize = 100_000;

#[derive(Debug)]
pub(super) struct Cutoff {
    /// The ledger's count of commits, as last seen.
    pub(super) commits: u64,
    /// A random value that is chosen anew for each cutoff, so that a confirmation from before a
    /// restore is not accepted after the restore.
    challenge: String,
    /// The cutoff, by the monotonic clock.
    at: Instant,
    /// The cutoff, by the wall clock. It moves forward if that clock is later set forward.
    at_ms: u64,
    confirmed: BTreeSet<(Epoch, Incarnation, Scope)>,
}

impl Cutoff {
    #[expect(clippy::disallowed_methods, reason = "a suspend only makes it later")]
    pub(super) fn new(commits: u64) -> Self {
        Self {
            commits,
            challenge: Uuid::new_v4().to_string(),
            at: Instant::now(),
            at_ms: 0,
            confirmed: BTreeSet::new(),
        }
    }

    /// Records the ledger's count of commits. If the count went back, a backup was restored into
    /// the open file, and a new cutoff begins.
    pub(super) fn observe(&mut self, commits: u64, now_ms: u64) {
        if commits < self.commits {
            *self = Self::new(commits);
        }
        self.commits = commits;
        let age_ms = u64::try_from(self.at.elapsed().as_millis()).unwrap_or(0);
        self.at_ms = self.at_ms.max(now_ms.saturating_sub(age_ms));
    }

    /// Returns [`Begun::Unconfirmed`] if the request's grant needs a confirmation from the cluster,
    /// and the request has none.
    pub(super) fn challenge(&mut self, entry: &Entry) -> Option<Begun> {
        let certificate = &entry.certificate;
        let scope = entry.scope.clone();
        let issued_ms = issued_ms(certificate);
        let grant = (certificate.epoch(), certificate.incarnation(), scope);
        // A certificate without a holder can only raise a fence, which is always safe.
        if certificate.grant().is_none()
            || issued_ms > self.at_ms.saturating_add(SKEW_MS_DEFAULT)
            || self.confirmed.contains(&grant)
        {
            return None;
        }
        if entry.confirmed.as_ref() != Some(&self.challenge) {
            return Some(Begun::Unconfirmed {
                challenge: self.challenge.clone(),
                is_recent: issued_ms > self.at_ms,
            });
        }
        if self.confirmed.len() == CONFIRMED_MAX {
            self.confirmed.clear();
        }
        self.confirmed.insert(grant);
        None
    }
}

/// When the certificate was issued, in milliseconds. `iat` has only whole seconds, but the
/// cluster's `jti` is a UUID of version 7, which has the millisecond.
fn issued_ms(certificate: &Certificate) -> u64 {
    let validity = certificate.claims().validity();
    let time = (validity.jti.parse().ok()).and_then(|id: Uuid| id.get_timestamp());
    let ms = time.map_or(0, |time| time.to_unix().1 / 1_000_000);
    (validity.issued_at_s.saturating_mul(1_000)).saturating_add(ms.into())
}
