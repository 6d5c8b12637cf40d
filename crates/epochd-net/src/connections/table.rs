//! This table tracks a listener's open connections, and decides which of them must close. The table
//! reads no clock: callers pass in the time.

use std::collections::BTreeMap;
use std::time::Duration;

use epoch_core::Principal;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::quotas::{Quota, QuotaPermit};

/// The most unproven connections of a listener.
pub(super) const UNPROVEN_MAX: usize = 1_024;
/// The most requests in flight on all unproven connections: each takes memory until it is answered.
/// This also bounds a new client's first burst.
pub(super) const IN_FLIGHT_MAX: usize = 32_768;
/// How long an unproven connection may go without completing a request.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(10);
/// A new connection does not count as idle for this long. Without this grace period, callers could
/// keep every slot busy with endless requests. Each new connection would then be the only idle one,
/// and be evicted before its first call.
const FIRST_REQUEST_WITHIN: Duration = Duration::from_secs(1);

/// The connections of one listener, by id. Operations on the id of a closed connection do nothing.
#[derive(Debug)]
pub(super) struct ConnectionTable {
    open_max: usize,
    next: u64,
    proven: BTreeMap<u64, QuotaPermit>,
    quota: Quota,
    unproven: BTreeMap<u64, UnprovenConnection>,
    /// Requests in flight on all unproven connections.
    in_flight: usize,
}

#[derive(Debug)]
struct UnprovenConnection {
    /// When the connection was opened, or last completed a request.
    since: Instant,
    in_flight: usize,
    /// Whether a call was admitted, but its caller's quota was used up.
    is_over_quota: bool,
    closing: CancellationToken,
}

impl UnprovenConnection {
    fn is_idle(&self, now: Instant, within: Duration) -> bool {
        self.in_flight == 0 && now.saturating_duration_since(self.since) >= within
    }
}

/// A new connection's entry in the table.
#[derive(Debug)]
pub(super) struct TableSlot {
    pub(super) id: u64,
    /// Cancelled when the connection must close.
    pub(super) closing: CancellationToken,
    pub(super) evicted: Option<Evicted>,
}

/// The kind of connection that was closed to make room for a new one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Evicted {
    /// No call on the connection had been admitted.
    Stranger,
    /// The connection's caller is known, but had used up its quota of proven connections.
    OverQuota,
}

impl ConnectionTable {
    pub(super) fn new(open_max: usize) -> Self {
        Self {
            open_max,
            next: 0,
            proven: BTreeMap::new(),
            quota: Quota::new(open_max - open_max.div_ceil(16)),
            unproven: BTreeMap::new(),
            in_flight: 0,
        }
    }

    pub(super) fn unproven(&self) -> usize {
        self.unproven.len()
    }

    /// Adds a connection, and evicts an unproven one if the table is full.
    pub(super) fn open(&mut self, now: Instant) -> TableSlot {
        let open = self.unproven.len() + self.proven.len();
        let is_full = self.unproven.len() >= UNPROVEN_MAX || open >= self.open_max;
        let victim = is_full.then(|| self.victim(now)).flatten();
        let evicted = victim.and_then(|id| self.close(id));
        let id = self.next;
        self.next += 1;
        let closing = CancellationToken::new();
        let unproven = UnprovenConnection {
            since: now,
            in_flight: 0,
            is_over_quota: false,
            closing: closing.clone(),
        };
        self.unproven.insert(id, unproven);
        TableSlot {
            id,
            closing,
            evicted,
        }
    }

    /// Chooses the connection to evict, which is the one that has been idle longest. If none is
    /// idle, chooses the connection whose last completed request is oldest.
    fn victim(&self, now: Instant) -> Option<u64> {
        let spared = |unproven: &UnprovenConnection| !unproven.is_idle(now, FIRST_REQUEST_WITHIN);
        self.unproven
            .iter()
            .min_by_key(|(_, unproven)| (spared(unproven), unproven.since))
            .map(|(id, _)| *id)
    }

    /// Counts a new request. If that exceeds the limit, closes the connection with the most
    /// requests and returns true.
    pub(super) fn begin(&mut self, id: u64) -> bool {
        if let Some(unproven) = self.unproven.get_mut(&id) {
            unproven.in_flight += 1;
            self.in_flight += 1;
        }
        if self.in_flight <= IN_FLIGHT_MAX {
            return false;
        }
        let unproven = self.unproven.iter();
        let most = unproven.max_by_key(|(_, unproven)| unproven.in_flight);
        if let Some(most) = most.map(|(id, _)| *id) {
            self.close(most);
        }
        true
    }

    /// Ends a request. The request is `completed` unless it was denied or cut off before its reply.
    pub(super) fn end(&mut self, id: u64, completed: bool, now: Instant) {
        if let Some(unproven) = self.unproven.get_mut(&id) {
            unproven.in_flight = unproven.in_flight.saturating_sub(1);
            self.in_flight = self.in_flight.saturating_sub(1);
            if completed {
                unproven.since = now;
            }
        }
    }

    /// Marks a connection as proven. Returns false if the connection is not among the unproven
    /// ones, or the caller has used up its quota.
    pub(super) fn prove(&mut self, id: u64, who: Option<&Principal>) -> bool {
        let Some(unproven) = self.unproven.get_mut(&id) else {
            return false;
        };
        let Some(permit) = self.quota.try_acquire(who) else {
            unproven.is_over_quota = true;
            return false;
        };
        self.remove_unproven(id);
        self.proven.insert(id, permit);
        true
    }

    /// Forgets a connection whose socket has closed.
    pub(super) fn remove(&mut self, id: u64) {
        self.proven.remove(&id);
        self.remove_unproven(id);
    }

    /// Closes the unproven connections that have been idle too long, and returns their number.
    pub(super) fn close_idle(&mut self, now: Instant) -> usize {
        let unproven = self.unproven.iter();
        let idle = unproven.filter(|(_, unproven)| unproven.is_idle(now, IDLE_MAX));
        let idle: Vec<_> = idle.map(|(id, _)| *id).collect();
        for id in &idle {
            self.close(*id);
        }
        idle.len()
    }

    /// Frees the slot now. The connection's task closes the socket at once.
    fn close(&mut self, id: u64) -> Option<Evicted> {
        let unproven = self.remove_unproven(id)?;
        unproven.closing.cancel();
        Some(match unproven.is_over_quota {
            true => Evicted::OverQuota,
            false => Evicted::Stranger,
        })
    }

    fn remove_unproven(&mut self, id: u64) -> Option<UnprovenConnection> {
        let unproven = self.unproven.remove(&id)?;
        self.in_flight = self.in_flight.saturating_sub(unproven.in_flight);
        Some(unproven)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use super::*;

    /// `ms` after the start of the test.
    fn at(ms: usize) -> Instant {
        static START: LazyLock<Instant> = LazyLock::new(Instant::now);
        *START + Duration::from_millis(ms as u64)
    }

    /// Returns a table with `N` connections that were opened at the start.
    fn table<const N: usize>(open_max: usize) -> (ConnectionTable, [TableSlot; N]) {
        let mut table = ConnectionTable::new(open_max);
        let slots = [(); N].map(|()| table.open(at(0)));
        (table, slots)
    }

    fn closed<const N: usize>(slots: [&TableSlot; N]) -> [bool; N] {
        slots.map(|slot| slot.closing.is_cancelled())
    }

    #[test]
    fn an_unproven_connection_is_closed_ten_seconds_after_its_last_completed_request() {
        let (mut table, [idle, used, denied, busy, proven]) = table(10);
        for slot in [&used, &denied, &busy, &busy, &proven] {
            table.begin(slot.id);
        }
        assert!(table.prove(proven.id, None) && !table.prove(proven.id, None));
        for (slot, completed) in [
            (&used, true),
            (&denied, false),
            (&busy, true),
            (&proven, true),
        ] {
            table.end(slot.id, completed, at(5_000));
        }
        assert_eq!([9_999, 10_000].map(|ms| table.close_idle(at(ms))), [0, 2]);
        assert_eq!(closed([&idle, &denied, &used]), [true, true, false]);
        assert!(!table.prove(idle.id, None), "it is closed");
        assert_eq!([15_000, 100_000].map(|ms| table.close_idle(at(ms))), [1, 0]);
        assert_eq!(closed([&used, &busy]), [true, false]);
        table.end(busy.id, true, at(100_000));
        assert_eq!(
            [109_000, 110_000].map(|ms| table.close_idle(at(ms))),
            [0, 1]
        );
        assert_eq!(closed([&busy, &proven]), [true, false]);
        table.remove(proven.id);
        assert!(table.proven.is_empty() && table.unproven.is_empty());
    }

    #[test]
    fn at_the_limit_of_unproven_connections_the_longest_idle_one_is_evicted() {
        let (mut table, []) = table(2 * UNPROVEN_MAX);
        let first: Vec<_> = (0..UNPROVEN_MAX).map(|ms| table.open(at(ms))).collect();
        assert!(first.iter().all(|slot| slot.evicted.is_none()));
        // The first connection completes a request, and the second has a request in flight.
        table.begin(first[0].id);
        table.end(first[0].id, true, at(UNPROVEN_MAX));
        table.begin(first[1].id);
        for victim in first[2..].iter().chain([&first[0]]) {
            assert_eq!(closed([victim]), [false]);
            assert_eq!(table.open(at(5_000)).evicted, Some(Evicted::Stranger));
            assert_eq!(closed([victim, &first[1]]), [true, false]);
            assert_eq!(table.unproven(), UNPROVEN_MAX);
        }
    }

    #[test]
    fn a_new_connection_gets_a_second_before_it_is_evicted_ahead_of_busy_ones() {
        let (mut table, busy) = table::<2>(3);
        for slot in &busy {
            table.begin(slot.id);
        }
        let [new, newer] = [50_000, 50_999].map(|ms| table.open(at(ms)));
        assert_eq!(closed([&busy[0], &new]), [true, false]);
        table.open(at(51_000));
        assert_eq!(closed([&new, &newer, &busy[1]]), [true, false, false]);
    }

    #[test]
    fn with_too_many_requests_in_flight_the_unproven_connection_with_most_is_closed() {
        let (mut table, [client, greedy, new]) = table(10);
        assert!((0..IN_FLIGHT_MAX).all(|_| !table.begin(client.id)));
        // Once a connection is proven, its requests do not count.
        assert!(table.prove(client.id, None));
        assert!((1..IN_FLIGHT_MAX).all(|_| !table.begin(greedy.id)));
        assert!(!table.begin(new.id) && table.begin(new.id));
        assert_eq!(closed([&greedy, &new]), [true, false]);
        table.end(new.id, true, at(0));
        assert_eq!(table.in_flight, 1);
        table.remove(new.id);
        assert_eq!(table.in_flight, 0);
    }

    #[test]
    fn proven_connections_never_fill_the_table() {
        let [greedy, other] = ["greedy", "other"].map(|name| Principal::parse(name).ok());
        let (mut table, slots) = table::<5>(5);
        let callers = [&greedy, &greedy, &greedy, &other, &None];
        let proven = slots.iter().zip(callers);
        let proven: Vec<_> = proven
            .map(|(slot, who)| table.prove(slot.id, who.as_ref()))
            .collect();
        assert_eq!(
            proven,
            [true, true, false, true, true],
            "one is over its quota"
        );
        let last = table.open(at(0));
        assert_eq!(last.evicted, Some(Evicted::OverQuota));
        assert_eq!(closed([&slots[2]]), [true]);
        assert!(!table.prove(last.id, None), "the last place is for anyone");
        // The evicted connection does not free a slot a second time.
        table.remove(slots[2].id);
        let probe = table.open(at(0));
        assert_eq!(closed([&last, &probe]), [true, false]);
        table.remove(probe.id);
        assert_eq!(table.open(at(0)).evicted, None);
    }
}
