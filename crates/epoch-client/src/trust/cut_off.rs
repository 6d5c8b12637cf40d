//! Decides whether a follower has reason to doubt that its pin is still the cluster's.
//!
//! A *rival* is a chain of the same cluster under a root key that no pin names, with a signing key
//! that the follower lacks. It may come from a real restore, which has voided the trusted keys, or
//! from a trial. A follower that is in doubt and gets no proof of a quorum is cut off.
//!
//! Invariant: no answer from before the rival ends the doubt, because a node that a restore left
//! behind still serves such answers.

use epoch_core::{Bundle, BundleRank, Trust};

/// What this process has seen of rivals.
#[derive(Debug)]
pub(super) struct Rivals {
    /// The rank of the last rival.
    rank: Option<BundleRank>,
    /// When that rival was seen, or else when the process started, in seconds since 1970.
    seen_s: u64,
}

impl Rivals {
    pub(super) fn new(now_s: u64) -> Self {
        Self {
            rank: None,
            seen_s: now_s,
        }
    }

    /// Records a rival, and returns whether it casts doubt on `trust`. One that ranks below the
    /// trusted bundle does not: it has a root key that the cluster has replaced.
    pub(super) fn record(&mut self, rank: BundleRank, trust: &Trust, now_s: u64) -> bool {
        let is_doubt = Some(rank) >= trust.bundle().map(Bundle::rank);
        if is_doubt {
            self.rank = Some(rank);
            self.seen_s = now_s;
        }
        is_doubt
    }

    /// Whether a fetch that changed the trust from `before` to `after` has ended the doubt, by a
    /// bundle that is not from before the rival.
    pub(super) fn are_outdated(&self, before: &Trust, after: &Trust) -> bool {
        let Some(bundle) = after.bundle().filter(|new| Some(*new) != before.bundle()) else {
            return false;
        };
        let outranks = match self.rank {
            Some(rival) => bundle.rank() >= rival,
            // The process was restarted, perhaps with the right pin. It knows no more than a new one.
            None => before.bundle().is_none(),
        };
        outranks || after.pin() != before.pin() || bundle.terms().issued_at_s > self.seen_s
    }
}
