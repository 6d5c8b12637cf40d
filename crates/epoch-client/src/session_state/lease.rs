//! Computes, on the lease clock, how long a session may be relied on and when to renew it.
//!
//! Invariant: the lease ends in the client before it ends in the cluster. Otherwise the cluster
//! could grant a scope to a successor while this holder still works. A guard would refuse its late
//! writes, but an unguarded resource would not.
//!
//! The client counts the TTL from when it *sent* the last acknowledged keepalive. The cluster
//! counts from the arrival, which is never earlier. So the two clocks need not agree, and no
//! network delay can break the order. A margin covers the difference in their rates.

use std::ops::RangeInclusive;

use epoch_core::SessionId;

/// The loss is signalled early by 1/50 of the TTL, from 20 ms to 500 ms. That covers clock drift
/// and the time to act on the signal.
const MARGIN_PART: u64 = 50;
const MARGIN_MS_MIN: u64 = 20;
const MARGIN_MS_MAX: u64 = 500;
/// How many keepalives are sent per TTL. A keepalive's answer is awaited until the next one is due.
const KEEPALIVES_PER_TTL: u64 = 4;
/// How many keepalives are sent per TTL after a failure. They are more frequent, because a load
/// balancer picks a node for each, and may pick a frozen node several times in a row.
const RETRIES_PER_TTL: u64 = 16;
/// The shortest wait for an answer after a failure. A working node answers within this time, even
/// if the keepalive has just missed a leadership check.
const RETRY_MS_MIN: u64 = 250;
/// Keepalives are due at multiples of this, so that those of many sessions are sent together.
const SLOT_MS: u64 = 100;

/// Names one of a client's leases. A session has several if it was resumed several times, and each
/// of them is renewed and lost on its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LeaseKey {
    pub(crate) session: SessionId,
    /// A number that the client gives to no other lease.
    pub(crate) serial: u64,
}

impl LeaseKey {
    /// The range that contains the keys of all of a session's leases.
    pub(crate) fn all_of(session: SessionId) -> RangeInclusive<Self> {
        let key = |serial| Self { session, serial };
        key(0)..=key(u64::MAX)
    }
}

/// The client's view of a session's lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LocalLease {
    /// When the last acknowledged keepalive was sent. Until one is acknowledged, this is when the
    /// Open call was sent.
    sent_ms: u64,
    ttl_ms: u64,
}

impl LocalLease {
    pub(crate) fn new(sent_ms: u64, ttl_ms: u64) -> Self {
        Self { sent_ms, ttl_ms }
    }

    pub(crate) fn ttl_ms(&self) -> u64 {
        self.ttl_ms
    }

    /// How long a keepalive is awaited before another node is tried. A later answer still counts if
    /// it arrives before the lease ends.
    pub(crate) fn try_ms(&self) -> u64 {
        self.ttl_ms / KEEPALIVES_PER_TTL
    }

    /// How long a keepalive's answer is awaited after a failure. It is used instead of
    /// [`try_ms`](Self::try_ms) until a node serves a keepalive again.
    pub(crate) fn retry_ms(&self) -> u64 {
        (self.ttl_ms / RETRIES_PER_TTL).max(RETRY_MS_MIN)
    }

    /// When the session counts as lost.
    pub(crate) fn ends_ms(&self) -> u64 {
        let margin = (self.ttl_ms / MARGIN_PART).clamp(MARGIN_MS_MIN, MARGIN_MS_MAX);
        self.sent_ms
            .saturating_add(self.ttl_ms.saturating_sub(margin))
    }

    pub(crate) fn left_ms(&self, now_ms: u64) -> u64 {
        self.ends_ms().saturating_sub(now_ms)
    }

    pub(crate) fn is_lapsed(&self, now_ms: u64) -> bool {
        self.left_ms(now_ms) == 0
    }

    /// Returns the lease as renewed by the acknowledgement of a keepalive that was sent at
    /// `sent_ms`. A late acknowledgement never shortens the lease.
    #[must_use]
    pub(crate) fn renewed(self, sent_ms: u64) -> Self {
        Self {
            sent_ms: self.sent_ms.max(sent_ms),
            ..self
        }
    }
}

/// Decides when a session's keepalives are due. Each session uses one randomly chosen slot of the
/// period, so sessions spread out again even after a failover made them all send at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct KeepalivePace {
    period_ms: u64,
    phase_ms: u64,
}

impl KeepalivePace {
    /// `draw` picks the slot. Random values spread sessions evenly.
    pub(crate) fn new(ttl_ms: u64, draw: u64) -> Self {
        let slots = (ttl_ms / KEEPALIVES_PER_TTL / SLOT_MS).max(1);
        Self {
            period_ms: slots * SLOT_MS,
            phase_ms: draw % slots * SLOT_MS,
        }
    }

    /// Returns the session's first slot after `sent_ms`: at most a quarter of the TTL later.
    pub(crate) fn after(&self, sent_ms: u64) -> u64 {
        let since_slot = sent_ms.saturating_sub(self.phase_ms) % self.period_ms;
        (sent_ms - since_slot).saturating_add(self.period_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_comes_before_the_ttl_counted_from_sending() {
        for ttl_ms in [1_000, 10_000, 86_400_000] {
            let lease = LocalLease::new(5_000, ttl_ms);
            assert!(lease.ends_ms() < 5_000 + ttl_ms);
            assert!(lease.ends_ms() >= 5_000 + ttl_ms - MARGIN_MS_MAX);
            assert!(!lease.is_lapsed(lease.ends_ms() - 1));
            assert!(lease.is_lapsed(lease.ends_ms()));
        }
    }

    #[test]
    fn renewal_counts_from_sending_and_never_backwards() {
        let lease = LocalLease::new(5_000, 10_000).renewed(8_000);
        assert_eq!(lease, LocalLease::new(8_000, 10_000));
        assert_eq!(lease.renewed(6_000), lease);
    }

    #[test]
    fn the_next_keepalive_is_due_early_enough_that_two_may_be_lost() {
        for ttl_ms in [1_000, 1_050, 10_000, 86_400_000] {
            for draw in 0..100 {
                let pace = KeepalivePace::new(ttl_ms, draw);
                for sent_ms in (200_000..201_000).step_by(7) {
                    let due_ms = pace.after(sent_ms);
                    assert!(due_ms > sent_ms && due_ms <= sent_ms + ttl_ms / 4);
                    let lease = LocalLease::new(sent_ms, ttl_ms);
                    let third_ms = due_ms + 2 * lease.try_ms();
                    assert!(third_ms + ttl_ms / 5 < lease.ends_ms());
                }
            }
        }
    }

    #[test]
    fn sessions_that_sent_at_once_are_spread_evenly_over_whole_slots() {
        let mut due = std::collections::BTreeMap::new();
        for draw in 0..250 {
            *due.entry(KeepalivePace::new(10_000, draw).after(50_123))
                .or_insert(0_u32) += 1;
        }
        assert_eq!(due.len(), 25);
        assert!(due.keys().all(|due_ms| due_ms % SLOT_MS == 0), "{due:?}");
        assert!(due.values().all(|sessions| *sessions == 10), "{due:?}");
    }

    #[test]
    fn a_keepalive_sent_in_its_slot_is_followed_by_one_a_period_later() {
        let pace = KeepalivePace::new(10_000, 4);
        let due_ms = pace.after(50_123);
        assert_eq!(pace.after(due_ms), due_ms + 2_500);
        assert_eq!(pace.after(due_ms + 2), due_ms + 2_500);
    }
}
