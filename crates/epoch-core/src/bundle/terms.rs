//! The terms of a trust bundle: everything except its keys.

use std::fmt;
use std::ops::RangeInclusive;

use super::BundleError;
use crate::id::{ClusterId, EPOCH_EXCLUSIVE_MAX, Incarnation};
use crate::keys::VerifyingKey;
use crate::pin::Pin;

/// The allowed lifetimes of a bundle, in seconds: 10 s to 10 years.
pub const BUNDLE_LIFETIME_S: RangeInclusive<u64> = 10..=3_653 * 86_400;
/// The allowed maximum ages of a bundle, in seconds: 1 s to 1 day.
pub const BUNDLE_AGE_S: RangeInclusive<u64> = 1..=86_400;

/// Orders bundles from old to new: by incarnation, then by sequence number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct BundleRank {
    /// The cluster's incarnation.
    pub incarnation: Incarnation,
    /// The bundle's sequence number within the incarnation.
    pub sequence: u64,
}

impl fmt::Display for BundleRank {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of incarnation {}", self.sequence, self.incarnation)
    }
}

/// Everything in a bundle except its keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BundleTerms {
    /// The cluster.
    pub cluster: ClusterId,
    /// The cluster's incarnation. Certificates of a lower one are void.
    pub incarnation: Incarnation,
    /// The sequence number within the incarnation, from 1 to 2^53 - 1.
    pub sequence: u64,
    /// The public half of the root key, which the operator keeps offline.
    pub root: VerifyingKey,
    /// `iat`: seconds since 1970, below 2^53.
    pub issued_at_s: u64,
    /// `exp`: seconds since 1970, above `issued_at_s`, below 2^53.
    pub expires_at_s: u64,
    /// How long each renewed bundle is valid, in seconds ([`BUNDLE_LIFETIME_S`]).
    pub lifetime_s: u64,
    /// How long a resource may cache the bundle, and so how long a new key waits before it signs.
    /// In seconds ([`BUNDLE_AGE_S`]), and below `lifetime_s`.
    pub max_age_s: u64,
}

impl BundleTerms {
    /// The pin that the bundle names. That is only a claim: a resource must get its pin from the
    /// operator.
    #[must_use]
    pub fn pin(&self) -> Pin {
        Pin {
            cluster: self.cluster,
            root: self.root.clone(),
        }
    }

    pub(super) fn check(&self) -> Result<(), BundleError> {
        let whole = 0..=EPOCH_EXCLUSIVE_MAX - 1;
        in_bounds("sequence", self.sequence, 1..=EPOCH_EXCLUSIVE_MAX - 1)?;
        in_bounds("iat", self.issued_at_s, whole.clone())?;
        in_bounds("exp", self.expires_at_s, whole)?;
        in_bounds("lifetime", self.lifetime_s, BUNDLE_LIFETIME_S)?;
        in_bounds("max_age", self.max_age_s, BUNDLE_AGE_S)?;
        if self.expires_at_s <= self.issued_at_s {
            return Err(BundleError::ValidityEmpty {
                issued_at_s: self.issued_at_s,
                expires_at_s: self.expires_at_s,
            });
        }
        if self.max_age_s >= self.lifetime_s {
            return Err(BundleError::AgeNotBelowLifetime {
                max_age_s: self.max_age_s,
                lifetime_s: self.lifetime_s,
            });
        }
        Ok(())
    }
}

pub(crate) fn in_bounds(
    claim: &'static str,
    value: u64,
    bounds: RangeInclusive<u64>,
) -> Result<(), BundleError> {
    if bounds.contains(&value) {
        return Ok(());
    }
    let (min, max) = bounds.into_inner();
    Err(BundleError::OutOfBounds {
        claim,
        value,
        min,
        max,
    })
}
