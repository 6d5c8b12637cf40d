//! The times in a cluster's first trust bundle. Later bundles inherit them.

use std::ops::RangeInclusive;
use std::time::Duration;

use epoch_core::{BUNDLE_AGE_S, BUNDLE_LIFETIME_S, FirstTerms};

/// The times in the trust bundle.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct BundleTimes {
    /// How long a trust bundle is valid, from 10s to 3653d. The nodes renew it after a third of
    /// this time.
    #[arg(long, value_name = "DURATION", value_parser = lifetime, default_value = "30d")]
    pub bundle_lifetime: Duration,
    /// This time has two uses: a resource may go this long without fetching the trust bundle again, and
    /// a new signing key waits this long before it signs. From 1s to 1d.
    #[arg(long, value_name = "DURATION", value_parser = max_age, default_value = "10m")]
    pub key_max_age: Duration,
}

/// The two times do not fit each other.
#[derive(Debug, thiserror::Error)]
#[error(
    "--key-max-age {} is not below --bundle-lifetime {}: nothing was made",
    epoch_proto::duration::exact(.0.key_max_age),
    epoch_proto::duration::exact(.0.bundle_lifetime)
)]
pub struct BundleTimesError(BundleTimes);

impl Default for BundleTimes {
    fn default() -> Self {
        Self {
            bundle_lifetime: Duration::from_secs(30 * 86_400),
            key_max_age: Duration::from_secs(600),
        }
    }
}

impl BundleTimes {
    /// Checks that a resource fetches the next bundle before its current bundle expires.
    pub fn check(self) -> Result<(), BundleTimesError> {
        match self.key_max_age < self.bundle_lifetime {
            true => Ok(()),
            false => Err(BundleTimesError(self)),
        }
    }

    /// Returns the terms of a bundle that is issued at `now_s`, in seconds since 1970.
    pub fn terms(self, now_s: u64) -> FirstTerms {
        FirstTerms {
            issued_at_s: now_s,
            lifetime_s: self.bundle_lifetime.as_secs(),
            max_age_s: self.key_max_age.as_secs(),
        }
    }
}

fn lifetime(text: &str) -> Result<Duration, String> {
    whole_seconds(text, &BUNDLE_LIFETIME_S)
}

fn max_age(text: &str) -> Result<Duration, String> {
    whole_seconds(text, &BUNDLE_AGE_S)
}

fn whole_seconds(text: &str, bounds: &RangeInclusive<u64>) -> Result<Duration, String> {
    let parsed = epoch_proto::duration::parse(text).map_err(|error| error.to_string())?;
    if parsed.subsec_nanos() == 0 && bounds.contains(&parsed.as_secs()) {
        return Ok(parsed);
    }
    let [least, most] = [bounds.start(), bounds.end()].map(|s| Duration::from_secs(*s));
    let [least, most] = [least, most].map(epoch_proto::duration::exact);
    Err(format!("it is from {least} to {most}, in whole seconds"))
}
