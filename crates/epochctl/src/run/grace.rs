//! How long a command has between TERM and KILL.

use std::time::Duration;

use crate::args::TTL_MAX;
use crate::times;

const DEFAULT: Duration = Duration::from_secs(10);
/// A quarter of the TTL is reserved for the grace. Keepalives are sent every quarter, so the command
/// is not stopped for a single late one.
const TTL_DIVISOR: u32 = 4;
/// The longest grace once another holder may have the scope: enough for a clean exit, and short
/// because two workers run at once.
const LOST_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy)]
pub(super) struct GracePeriod {
    given: Option<Duration>,
    ttl: Duration,
}

impl GracePeriod {
    pub(super) fn new(given: Option<Duration>, ttl: Duration) -> Self {
        Self { given, ttl }
    }

    /// While its lease is renewed.
    pub(super) fn while_held(self) -> Duration {
        self.given.unwrap_or(DEFAULT)
    }

    /// If the lease is not renewed, the command gets TERM this long before its end, and KILL at the
    /// end.
    pub(super) fn before_expiry(self) -> Duration {
        self.while_held().min(self.ttl / TTL_DIVISOR)
    }

    /// Once the scope is lost.
    pub(super) fn after_loss(self) -> Duration {
        self.while_held().min(LOST_MAX)
    }

    /// A warning if `--grace` is longer than [`Self::before_expiry`] allows.
    pub(super) fn warning(self) -> Option<String> {
        let (given, available) = (self.given?, self.before_expiry());
        (given > available).then(|| {
            let needed = given.saturating_mul(TTL_DIVISOR);
            let advice = match needed <= TTL_MAX {
                true => format!(
                    "give a TTL of {} for all of the grace",
                    times::human(needed)
                ),
                false => "not even the longest TTL (24h) has room for it".to_owned(),
            };
            format!(
                "--grace {} is longer than a quarter of the TTL: when the lease is not renewed, \
                 the command has {} to end before others can hold the scope, and is killed then; \
                 {advice}",
                times::human(given),
                times::human(available),
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn the_grace_fits_into_the_lease_and_is_short_once_that_is_lost() {
        let periods_ms = |given, ttl| {
            let it = GracePeriod::new(given, ttl * SECOND);
            [it.while_held(), it.before_expiry(), it.after_loss()].map(|time| time.as_millis())
        };
        assert_eq!(periods_ms(None, 2), [10_000, 500, 1_000]);
        assert_eq!(periods_ms(None, 3_600), [10_000, 10_000, 1_000]);
        assert_eq!(periods_ms(Some(SECOND / 5), 2), [200; 3]);
    }

    #[test]
    fn only_a_grace_that_is_given_and_does_not_fit_gets_a_warning() {
        let warning = |given, ttl| GracePeriod::new(given, ttl).warning();
        assert_eq!(warning(None, SECOND), None);
        assert_eq!(warning(Some(5 * SECOND), 20 * SECOND), None);
        let text = warning(Some(5 * SECOND), 10 * SECOND).unwrap();
        for part in ["--grace 5s", "2s 500ms", "a TTL of 20s"] {
            assert!(text.contains(part), "{text}");
        }
        let text = warning(Some(TTL_MAX), TTL_MAX).unwrap();
        assert!(!text.contains("give a TTL"), "{text}");
    }
}
