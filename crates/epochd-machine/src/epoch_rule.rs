//! The epoch rule: a hybrid logical clock per scope.
//!
//! Invariant: a new epoch is above both the scope's last epoch and the floor of the replicated
//! time. Without the first bound, two grants in one millisecond would share an epoch. Without the
//! second, a scope whose row was dropped or lost would get epochs below those that its resources
//! have already seen.

use epoch_core::Epoch;
use epoch_core::epoch_time::floor_at;

/// The epoch of a new grant. It is above the scope's `last` epoch, and above every epoch that any
/// scope was granted at an earlier time. The second bound keeps epochs rising even if `last` is
/// lost in a restore or a disk rollback.
///
/// Returns `None` if there is no such epoch below 2^53, which happens from the year 2248 on. An
/// epoch never wraps.
pub(crate) fn next(last: Option<Epoch>, now_ms: u64) -> Option<Epoch> {
    let last = last.map_or(0, Epoch::get);
    let next = last.max(floor_at(now_ms)).checked_add(1)?;
    Epoch::new(next).ok()
}

/// Whether a free scope's row can be dropped. It can once the time alone guarantees that the
/// scope's next epoch is above `last`.
pub(crate) fn forgettable(last: Epoch, now_ms: u64) -> bool {
    let floor = floor_at(now_ms);
    let has_saturated = floor == u64::MAX;
    !has_saturated && last.get() <= floor
}

#[cfg(test)]
mod tests {
    use epoch_core::EPOCH_EXCLUSIVE_MAX;

    use super::*;

    #[test]
    fn epochs_rise_within_a_millisecond_and_across() {
        let first = next(None, 1_000).unwrap();
        assert_eq!(first.get(), (1_000 << 10) + 1);
        let second = next(Some(first), 1_000).unwrap();
        assert_eq!(second.get(), first.get() + 1);
        let third = next(Some(second), 1_001).unwrap();
        assert_eq!(third.get(), (1_001 << 10) + 1);
    }

    #[test]
    fn a_step_back_of_time_does_not_lower_an_epoch() {
        let last = next(None, 5_000).unwrap();
        assert!(next(Some(last), 1).unwrap() > last);
    }

    #[test]
    fn epochs_end_below_2_pow_53_without_a_wrap() {
        let last = Epoch::new(EPOCH_EXCLUSIVE_MAX - 1).unwrap();
        assert_eq!(next(Some(last), 0), None);
        assert_eq!(next(None, 1 << 43), None);
        assert_eq!(next(None, u64::MAX), None);
        assert!(next(None, (1 << 43) - 1).is_some());
    }

    #[test]
    fn a_forgotten_scope_comes_back_higher() {
        let last = next(None, 1_000).unwrap();
        assert!(!forgettable(last, 1_000));
        assert!(forgettable(last, 1_001));
        assert!(next(None, 1_001).unwrap() > last);
    }
}
