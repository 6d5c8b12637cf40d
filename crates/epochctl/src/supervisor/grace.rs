//! How long a command has between TERM and KILL.

use std::time::Duration;

const DEFAULT: Duration = Duration::from_secs(10);
/// At most a quarter of the TTL is reserved for the grace period. A keepalive is sent every quarter
/// of the TTL, so a single late keepalive does not end the command.
const TTL_DIVISOR: u32 = 4;
/// The longest grace period after the grant is lost. It is enough for a clean exit, but short,
/// because the next holder may already be running.
const LOST_MAX: Duration = Duration::from_secs(1);

/// The time between TERM and KILL, which depends on why the command must end.
#[derive(Debug, Clone, Copy)]
pub(crate) struct GracePeriod {
    given: Option<Duration>,
    ttl: Duration,
    is_step: bool,
}

impl GracePeriod {
    /// The grace period for a session with this TTL. The default for `given` is 10 s.
    pub(crate) fn new(given: Option<Duration>, ttl: Duration) -> Self {
        Self {
            given,
            ttl,
            is_step: false,
        }
    }

    /// Says whether the command is a step of a pipeline.
    pub(crate) fn of_step(self, is_step: bool) -> Self {
        Self { is_step, ..self }
    }

    /// Returns the grace period after the death of `run`. A step has none, because its pipeline's
    /// clean-up may release the scope at once.
    pub(crate) fn after_death(self) -> Duration {
        match self.is_step {
            true => Duration::ZERO,
            false => self.after_loss(),
        }
    }

    /// Returns the grace period that applies while the lease is still being renewed.
    pub(crate) fn while_held(self) -> Duration {
        self.given.unwrap_or(DEFAULT)
    }

    /// Returns the grace period after a TERM from the caller. By default it has no end, because a
    /// caller such as systemd has a limit of its own.
    pub(crate) fn after_term(self) -> Duration {
        self.given.unwrap_or(Duration::MAX)
    }

    /// Returns the grace period that applies if the lease is not renewed. The command gets TERM
    /// this long before the lease ends, and KILL when it ends.
    pub(crate) fn before_expiry(self) -> Duration {
        self.while_held().min(self.ttl / TTL_DIVISOR)
    }

    /// Returns the grace period that applies once the scope is lost.
    pub(crate) fn after_loss(self) -> Duration {
        self.while_held().min(LOST_MAX)
    }

    /// Returns the shortest TTL with which the command gets its full grace period before the lease
    /// expires.
    pub(crate) fn ttl_needed(self) -> Duration {
        self.while_held().saturating_mul(TTL_DIVISOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn the_grace_fits_into_the_lease_and_is_short_once_that_is_lost() {
        let periods_ms = |given, ttl| {
            let grace = GracePeriod::new(given, ttl * SECOND);
            [
                grace.while_held(),
                grace.before_expiry(),
                grace.after_loss(),
            ]
            .map(|time| time.as_millis())
        };
        assert_eq!(periods_ms(None, 2), [10_000, 500, 1_000]);
        assert_eq!(periods_ms(None, 3_600), [10_000, 10_000, 1_000]);
        assert_eq!(periods_ms(Some(SECOND / 5), 2), [200; 3]);
    }
}
