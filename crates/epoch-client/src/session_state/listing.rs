//! Decides when to list a session's grants, after a keepalive has shown that the client's digest of
//! them differs from the cluster's.
//!
//! Invariant: at most one listing is in flight, and the client remembers the grants that end during
//! it. The listing's pages may still show those grants, which would otherwise come back as
//! unclaimed.
//!
//! Throughout, `changes` is how often the registry's digest has changed so far.

use std::collections::BTreeSet;

use super::grant::GrantKey;

/// The most digest mismatches that are ignored after a futile listing, which is one that did not
/// explain the mismatch. The number of ignored mismatches starts at 1, and doubles with each futile
/// listing.
const SKIPS_MAX: u32 = 64;

/// Decides when to list the session's grants: once for each new digest mismatch, and with
/// exponential backoff for a mismatch that a listing did not explain.
#[derive(Debug, Default)]
pub(super) struct ListingState {
    in_flight: bool,
    /// How many listings in a row have not explained the digest mismatch.
    futile_count: u32,
    /// How many more digest mismatches to ignore, provided that the digest has not changed since
    /// the last listing.
    skips_left: u32,
    /// The value of `changes` at the last keepalive, at the keepalive with the mismatch, and at the
    /// last listing.
    changes_at_keepalive: u64,
    changes_at_mismatch: u64,
    changes_at_listing: u64,
    /// The grants that ended during the listing. The listing's pages may still show them.
    ended: BTreeSet<GrantKey>,
}

impl ListingState {
    pub(super) fn digest_sent(&mut self, changes: u64) {
        self.changes_at_keepalive = changes;
    }

    pub(super) fn digest_matches(&mut self) {
        self.futile_count = 0;
        self.skips_left = 0;
    }

    /// Records a digest mismatch. Returns whether the caller should now list the grants.
    pub(super) fn digest_differs(&mut self, changes: u64) -> bool {
        if self.in_flight {
            return false;
        }
        if self.skips_left > 0 && self.changes_at_listing == changes {
            self.skips_left -= 1;
            return false;
        }
        self.in_flight = true;
        self.changes_at_mismatch = self.changes_at_keepalive;
        true
    }

    pub(super) fn grant_ended(&mut self, key: &GrantKey) {
        if self.in_flight {
            self.ended.insert(key.clone());
        }
    }

    /// Ends the listing in flight. Returns the grants that ended during it.
    pub(super) fn finish(&mut self) -> BTreeSet<GrantKey> {
        self.in_flight = false;
        std::mem::take(&mut self.ended)
    }

    /// Records that a listing was applied, and backs off if the listing did not explain the
    /// mismatch.
    pub(super) fn applied(&mut self, changes: u64) {
        self.changes_at_listing = changes;
        // If the digest has changed since the mismatching keepalive, that explains the mismatch.
        // Otherwise the listing was futile.
        if self.changes_at_mismatch == changes {
            self.skips_left = 2_u32.saturating_pow(self.futile_count).min(SKIPS_MAX);
            self.futile_count = self.futile_count.saturating_add(1);
        } else {
            self.futile_count = 0;
        }
    }
}
