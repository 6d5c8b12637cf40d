//! How an epoch relates to time.
//!
//! An epoch is the cluster's time in milliseconds, followed by ten bits that count the grants of
//! one scope within that millisecond. The PostgreSQL guard repeats this in SQL.

/// The number of epochs per millisecond, which allows 1,024 handovers a millisecond in one scope.
const EPOCHS_PER_MS: u64 = 1 << 10;

/// Returns the time that `epoch` encodes, in milliseconds since 1970. If the clocks were correct,
/// it is the time of the grant.
pub const fn ms_of(epoch: u64) -> u64 {
    epoch / EPOCHS_PER_MS
}

/// Returns a number that is below every epoch granted at `time_ms` or later.
///
/// On overflow the result saturates, and is then above every valid epoch.
pub const fn floor_at(time_ms: u64) -> u64 {
    time_ms.saturating_mul(EPOCHS_PER_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_millisecond_has_1024_numbers_and_the_floor_never_wraps() {
        assert_eq!(floor_at(3), 3_072);
        assert_eq!([3_071, 3_072, 4_095, 4_096].map(ms_of), [2, 3, 3, 4]);
        assert_eq!(floor_at(1 << 54), u64::MAX);
    }
}
