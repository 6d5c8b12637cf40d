//! The notes that `run` prints on stderr about its command.

use std::io;
use std::time::Duration;

use crate::args::TTL_MAX;
use crate::output::remark;
use crate::supervisor::{GracePeriod, Intervention};
use crate::times;

pub(super) fn intervention(intervention: Intervention) {
    match intervention {
        Intervention::EndingLeftovers => {
            remark("the command has ended; what it left behind is told to stop");
        }
        Intervention::EndingAfterLoss => remark("the grant is lost; the command is told to stop"),
        Intervention::EndingBeforeExpiry { left, is_stalled } => {
            let why = match is_stalled {
                true => ", as the command did not touch its progress file within the stall limit",
                false => "",
            };
            remark(format!(
                "the lease was not renewed{why}; it ends in {}, and the command is told to stop",
                times::human(left)
            ));
        }
        Intervention::KilledAfterLoss => remark("the grant is lost; the command is killed"),
        Intervention::KilledAfterGrace => remark("the grace is over; the command is killed"),
    }
}

pub(super) fn unwritable_files(error: &io::Error) {
    remark(format!(
        "cannot renew the command's files: {error}; if this lasts, `epochctl held` says lost when \
         the last lease written there ends"
    ));
}

pub(super) fn remark_on_grace(given: Option<Duration>, ttl: Duration) {
    if let Some(warning) = grace_warning(given, ttl) {
        remark(warning);
    }
}

/// Returns a warning if `--grace` is longer than the TTL allows.
fn grace_warning(given: Option<Duration>, ttl: Duration) -> Option<String> {
    let grace = GracePeriod::new(given, ttl);
    let available = grace.before_expiry();
    let given = given.filter(|given| *given > available)?;
    let needed = grace.ttl_needed();
    let advice = match needed <= TTL_MAX {
        true => format!(
            "give a TTL of {} for all of the grace",
            times::human(needed)
        ),
        false => "not even the longest TTL (24h) has room for it".to_owned(),
    };
    Some(format!(
        "--grace {} is longer than a quarter of the TTL: when the lease is not renewed, the \
         command has {} to end before others can hold the scope, and is killed then; {advice}",
        times::human(given),
        times::human(available),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn only_a_grace_that_is_given_and_does_not_fit_gets_a_warning() {
        assert_eq!(grace_warning(None, SECOND), None);
        assert_eq!(grace_warning(Some(5 * SECOND), 20 * SECOND), None);
        let text = grace_warning(Some(5 * SECOND), 10 * SECOND).unwrap();
        for part in ["--grace 5s", "2s 500ms", "a TTL of 20s"] {
            assert!(text.contains(part), "{text}");
        }
        let text = grace_warning(Some(TTL_MAX), TTL_MAX).unwrap();
        assert!(!text.contains("give a TTL"), "{text}");
    }
}
