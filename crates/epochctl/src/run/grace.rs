//! How long a command may take to end once it is told to.

use std::time::Duration;

use crate::args::TTL_MAX;

/// The grace by default.
const DEFAULT: Duration = Duration::from_secs(10);
/// The part of a TTL that is set aside for the grace: with a quarter, a lease that was renewed in
/// time three times in four is not given up.
const PART_OF_TTL: u32 = 4;
/// The grace at most while another may hold the scope: enough to end in order, and little time in
/// which two work at once.
const LOST_MAX: Duration = Duration::from_secs(1);

/// How long a command may take to end once it is told to.
#[derive(Debug, Clone, Copy)]
pub(super) struct Grace {
    asked: Option<Duration>,
    ttl: Duration,
}

impl Grace {
    pub(super) fn new(asked: Option<Duration>, ttl: Duration) -> Self {
        Self { asked, ttl }
    }

    /// While its lease is renewed.
    pub(super) fn while_held(self) -> Duration {
        self.asked.unwrap_or(DEFAULT)
    }

    /// When its lease is not renewed: so long before the end of it the command is told, and killed
    /// at the end.
    pub(super) fn before_expiry(self) -> Duration {
        self.while_held().min(self.ttl / PART_OF_TTL)
    }

    /// Once the scope is lost.
    pub(super) fn after_loss(self) -> Duration {
        self.while_held().min(LOST_MAX)
    }

    /// What to say of a grace that was asked for and that a lease which runs out has no room for.
    pub(super) fn note(self) -> Option<String> {
        let (asked, fits) = (self.asked?, self.before_expiry());
        (asked > fits).then(|| {
            let needed = asked.saturating_mul(PART_OF_TTL);
            let advice = match needed <= TTL_MAX {
                true => format!(
                    "give a TTL of {} for all of the grace",
                    humantime::format_duration(needed)
                ),
                false => "not even the longest TTL (24h) has room for it".to_owned(),
            };
            format!(
                "--grace {} is longer than a quarter of the TTL: when the lease is not renewed, \
                 the command has {} to end before others can hold the scope, and is killed then; \
                 {advice}",
                humantime::format_duration(asked),
                humantime::format_duration(fits),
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
        let by_default = Grace::new(None, 2 * SECOND);
        assert_eq!(by_default.while_held(), 10 * SECOND);
        assert_eq!(by_default.before_expiry(), SECOND / 2);
        assert_eq!(by_default.after_loss(), SECOND);
        let short = Grace::new(Some(SECOND / 5), 2 * SECOND);
        for grace in [
            short.while_held(),
            short.before_expiry(),
            short.after_loss(),
        ] {
            assert_eq!(grace, SECOND / 5);
        }
        assert_eq!(
            Grace::new(None, 3_600 * SECOND).before_expiry(),
            10 * SECOND
        );
    }

    #[test]
    fn only_a_grace_that_was_asked_for_and_does_not_fit_is_warned_of() {
        assert_eq!(Grace::new(None, SECOND).note(), None);
        assert_eq!(Grace::new(Some(5 * SECOND), 20 * SECOND).note(), None);
        let note = Grace::new(Some(5 * SECOND), 10 * SECOND).note().unwrap();
        assert!(
            note.contains("--grace 5s") && note.contains("2s 500ms"),
            "{note}"
        );
        assert!(note.contains("a TTL of 20s"), "{note}");
        let note = Grace::new(Some(TTL_MAX), TTL_MAX).note().unwrap();
        assert!(!note.contains("give a TTL"), "{note}");
    }
}
