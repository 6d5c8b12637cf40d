//! Request rate limits by principal. Each node counts the requests that it authorizes, so the
//! leader counts all that it serves.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use epoch_core::Principal;
use governor::{DefaultDirectRateLimiter, Quota, RateLimiter};
use parking_lot::Mutex;

/// The most principals that are tracked. Beyond this number all counters are reset, which allows
/// each principal at most one extra second's worth of requests.
const COUNTED_MAX: usize = 10_000;

/// Holds a rate limiter for each principal that has a limit, together with the rate that the
/// limiter was created with.
#[derive(Debug, Default)]
pub struct Rates(Mutex<BTreeMap<Principal, (NonZeroU32, DefaultDirectRateLimiter)>>);

impl Rates {
    /// Counts a request, and returns false if it exceeds the limit. A burst of up to one second's
    /// worth of requests is allowed.
    pub fn admits(&self, principal: &Principal, per_second: u32) -> bool {
        let Some(per_second) = NonZeroU32::new(per_second) else {
            return false;
        };
        let mut rates = self.0.lock();
        if let Some((rate, limiter)) = rates.get(principal)
            && *rate == per_second
        {
            return limiter.check().is_ok();
        }
        if rates.len() >= COUNTED_MAX {
            rates.clear();
        }
        let limiter = RateLimiter::direct(Quota::per_second(per_second));
        let admitted = limiter.check().is_ok();
        rates.insert(principal.clone(), (per_second, limiter));
        admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_principal_has_its_own_rate_and_a_new_limit_resets_it() {
        let rates = Rates::default();
        let [a, b] = ["a", "b"].map(|name| Principal::parse(name).unwrap());
        assert!(rates.admits(&a, 2) && rates.admits(&a, 2));
        assert!(!rates.admits(&a, 2));
        assert!(rates.admits(&b, 2));
        assert!(rates.admits(&a, 3));
        assert!(!rates.admits(&a, 0));
    }
}
