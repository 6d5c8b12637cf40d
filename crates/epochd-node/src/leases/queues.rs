//! The leader's timers for queued acquires. The queues themselves are replicated, and the entry
//! that frees a scope also grants it to the next waiter, whether or not that caller is still
//! connected.
//!
//! # Invariants
//!
//! - **A wait without an attached call is given up after [`REATTACH_WITHIN`], and so is the grant
//!   that it led to,** unless the session *claims* the grant by showing that it knows of it.
//!   Otherwise a live session could hold a scope without knowing, and never release it.
//! - **Once that release is due, [`Queues::claim`] fails.** Otherwise a caller that came back would
//!   be handed a grant that is about to end.
//!
//! These timers are only in the leader's memory. The next leader restarts the timers of waits. It
//! cannot tell which earlier grants were unclaimed, and so releases none of them.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use epoch_core::RequestId;
use epochd_machine::{SessionKey, StateEvent, Wait, WaitEnd};
use tokio::sync::Notify;

use super::deadlines::Deadlines;
use super::pieces::{discard, piece_rows};

/// How long a wait, or the grant that it led to, is kept for a disconnected caller.
pub(crate) const REATTACH_WITHIN: Duration = Duration::from_secs(10);

/// A wait: its session and its request id.
pub(crate) type WaitId = (SessionKey, RequestId);

/// The calls attached to one wait.
#[derive(Debug, Default)]
struct Callers {
    count: usize,
    wake: Arc<Notify>,
}

impl Drop for Callers {
    /// Wakes the calls that are still attached, because they have lost their leader.
    fn drop(&mut self) {
        self.wake.notify_waiters();
    }
}

/// The timers and attached calls of the waits, under one leadership.
#[derive(Debug, Default)]
pub struct Queues {
    leads: bool,
    /// Events up to this log index are already part of the state that the leadership began with.
    begun_at_index: u64,
    /// When each wait times out.
    pub(crate) deadlines: Deadlines<WaitId>,
    /// When each wait or unclaimed grant without an attached call is given up.
    pub(crate) abandoned: Deadlines<WaitId>,
    callers: BTreeMap<WaitId, Callers>,
    /// Maps each session that had unclaimed grants to a log index. The session has shown that it
    /// knows of all its grants up to that index.
    claimed: BTreeMap<SessionKey, u64>,
}

impl Queues {
    /// Starts a leadership at `now`, after log index `index`. The waits are then added by
    /// [`Self::load`].
    pub(crate) fn begin(&mut self, index: u64, now: Duration) {
        self.end();
        self.leads = true;
        self.begun_at_index = index;
        self.deadlines.begin(now);
        self.abandoned.begin(now);
    }

    /// Adds a wait from an earlier leadership or an event, unless it is known already. Its time-out
    /// starts over, and its caller must attach to this node.
    pub(crate) fn load(&mut self, id: WaitId, wait: Wait, now: Duration) {
        if self.deadlines.get(&id).is_none() {
            self.start_timers(id, wait, now);
        }
    }

    /// Ends the leadership, and wakes the attached calls so that they look for the next leader.
    pub(crate) fn end(&mut self) {
        self.leads = false;
        self.deadlines.clear();
        self.abandoned.clear();
        self.claimed.clear();
        let rows = self.callers.len();
        discard(std::mem::take(&mut self.callers), rows);
    }

    /// Wakes a bounded number of the attached calls, starting after `after`. Returns the id after
    /// which to continue.
    pub(super) fn wake_after(&self, after: Option<WaitId>) -> Option<WaitId> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let later = self.callers.range((start, Bound::Unbounded));
        let mut last = None;
        for (id, callers) in later.take(piece_rows()) {
            callers.wake.notify_waiters();
            last = Some(*id);
        }
        last
    }

    fn start_timers(&mut self, id: WaitId, wait: Wait, now: Duration) {
        let timeout = now + Duration::from_millis(wait.ms());
        self.deadlines.set(id, timeout);
        if !self.callers.contains_key(&id) {
            self.abandoned.set(id, now + REATTACH_WITHIN);
        }
    }

    /// Starts and stops the timers of waits for an applied event, and wakes a wait's calls when it
    /// ends.
    pub(crate) fn on_event(&mut self, index: u64, event: &StateEvent, now: Duration) {
        if !self.leads || index <= self.begun_at_index {
            return;
        }
        match event {
            StateEvent::WaitBegun {
                session,
                request_id,
                wait,
                ..
            } => {
                // `load` keeps an existing deadline, because the wait's call may have attached
                // before this event.
                self.load((*session, *request_id), *wait, now);
            }
            StateEvent::SessionEnded { session, .. } => {
                self.claimed.remove(session);
            }
            StateEvent::WaitEnded {
                session,
                request_id,
                end,
                ..
            } => {
                let id = (*session, *request_id);
                self.deadlines.remove(&id);
                if *end != WaitEnd::Granted {
                    self.abandoned.remove(&id);
                } else if self.abandoned.get(&id).is_some() {
                    // Restart the timer, so that the caller has all of `REATTACH_WITHIN` to
                    // reconnect and claim the grant.
                    self.abandoned.set(id, now + REATTACH_WITHIN);
                }
                if let Some(callers) = self.callers.get(&id) {
                    callers.wake.notify_waiters();
                }
            }
            _ => {}
        }
    }

    /// Attaches a call to a wait, whose time-out starts over.
    pub(super) fn attach(&mut self, id: WaitId, wait: Wait, now: Duration) -> Arc<Notify> {
        self.abandoned.remove(&id);
        let timeout = now + Duration::from_millis(wait.ms());
        self.deadlines.set(id, timeout);
        let callers = self.callers.entry(id).or_default();
        callers.count += 1;
        Arc::clone(&callers.wake)
    }

    /// Attaches a call to a wait, without extending the wait's time-out.
    pub(super) fn resume(&mut self, id: WaitId, wait: Wait, now: Duration) -> Arc<Notify> {
        let before = self.deadlines.get(&id);
        let wake = self.attach(id, wait, now);
        if let Some((old, _)) = before
            && let Some((new, _)) = self.deadlines.get(&id)
        {
            self.deadlines.set(id, old.min(new));
        }
        wake
    }

    /// Detaches a call. `answered` means that the call delivers the wait's result to its caller.
    pub(super) fn detach(&mut self, id: WaitId, answered: bool, now: Duration) {
        let Some(callers) = self.callers.get_mut(&id) else {
            return;
        };
        callers.count = callers.count.saturating_sub(1);
        if callers.count == 0 {
            self.callers.remove(&id);
            if !answered {
                self.abandoned.set(id, now + REATTACH_WITHIN);
            }
        }
    }

    /// Records that the session knows of this request's grant. Returns false if that is too late:
    /// the grant timed out unclaimed and is being released.
    pub fn claim(&mut self, id: &WaitId) -> bool {
        if self.abandoned.is_ending(id) {
            return false;
        }
        self.abandoned.remove(id);
        true
    }

    /// Records that a session knows of all its grants up to log index `index`.
    pub fn claim_all(&mut self, session: SessionKey, index: u64) {
        let first = self
            .abandoned
            .keys_from(&(session, RequestId::FIRST))
            .next();
        let has_unclaimed = first.is_some_and(|(owner, _)| *owner == session);
        if has_unclaimed {
            self.claimed.insert(session, index);
        }
    }

    /// Whether [`Self::claim_all`] has covered the grant that was made at log index `index`.
    pub(crate) fn is_claimed(&self, session: SessionKey, index: u64) -> bool {
        self.claimed.get(&session) >= Some(&index)
    }

    /// Returns the waits that timed out, and those that their callers abandoned.
    pub(crate) fn tick(&mut self, now: Duration, gap_max: Duration) -> (Vec<WaitId>, Vec<WaitId>) {
        let (timed_out, _) = self.deadlines.tick(now, gap_max);
        let (abandoned, _) = self.abandoned.tick(now, gap_max);
        (timed_out, abandoned)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leases::test_values::{SESSION, s};

    const GAP_MAX: Duration = Duration::from_secs(3_600);
    const ID: WaitId = (SESSION, RequestId::FIRST);

    fn minute() -> Wait {
        Wait::from_ms(60_000).unwrap()
    }

    fn begun() -> StateEvent {
        StateEvent::WaitBegun {
            wanted: epochd_machine::Wanted::One("a".parse().unwrap()),
            session: ID.0,
            request_id: ID.1,
            wait: minute(),
        }
    }

    fn ended(end: WaitEnd) -> StateEvent {
        StateEvent::WaitEnded {
            wanted: epochd_machine::Wanted::One("a".parse().unwrap()),
            session: ID.0,
            request_id: ID.1,
            end,
            principal: None,
            waited_ms: None,
        }
    }

    fn queues() -> Queues {
        let mut queues = Queues::default();
        queues.begin(3, s(100));
        queues
    }

    /// Builds queues with one wait. Its only call attached at 100 s, and was disconnected at `at`.
    fn disconnected(at: u64) -> Queues {
        let mut queues = queues();
        let _wake = queues.attach(ID, minute(), s(100));
        queues.detach(ID, false, s(at));
        queues
    }

    #[test]
    fn a_wait_times_out_counted_from_its_latest_call() {
        let mut queues = queues();
        let _wake = queues.attach(ID, minute(), s(100));
        queues.on_event(4, &begun(), s(101));
        let _wake = queues.attach(ID, minute(), s(130));
        assert_eq!(queues.tick(s(189), GAP_MAX), (vec![], vec![]));
        assert_eq!(queues.tick(s(190), GAP_MAX), (vec![ID], vec![]));
    }

    #[test]
    fn a_resumed_wait_times_out_counted_from_its_first_call() {
        let mut queues = queues();
        for at in [100, 155] {
            let _wake = queues.resume(ID, minute(), s(at));
        }
        assert_eq!(queues.tick(s(159), GAP_MAX), (vec![], vec![]));
        assert_eq!(queues.tick(s(160), GAP_MAX), (vec![ID], vec![]));
    }

    #[test]
    fn a_wait_is_abandoned_ten_seconds_after_its_last_call_disconnects() {
        let mut queues = queues();
        let _wake = queues.attach(ID, minute(), s(100));
        let _wake = queues.attach(ID, minute(), s(101));
        queues.detach(ID, false, s(102));
        assert_eq!(queues.tick(s(115), GAP_MAX), (vec![], vec![]));
        queues.detach(ID, false, s(116));
        assert_eq!(queues.tick(s(125), GAP_MAX), (vec![], vec![]));
        assert_eq!(queues.tick(s(126), GAP_MAX), (vec![], vec![ID]));
    }

    #[test]
    fn a_call_that_comes_back_in_time_keeps_the_wait() {
        let mut queues = disconnected(102);
        let _wake = queues.attach(ID, minute(), s(111));
        assert_eq!(queues.tick(s(140), GAP_MAX), (vec![], vec![]));
    }

    #[test]
    fn only_an_unclaimed_grant_is_abandoned() {
        for claimed in [false, true] {
            let mut queues = disconnected(102);
            queues.on_event(4, &ended(WaitEnd::Granted), s(108));
            if claimed {
                assert!(queues.claim(&ID));
            }
            let left = if claimed { vec![] } else { vec![ID] };
            assert_eq!(queues.tick(s(117), GAP_MAX), (vec![], vec![]));
            assert_eq!(queues.tick(s(118), GAP_MAX), (vec![], left));
            assert_eq!(queues.claim(&ID), claimed, "it is being released");
        }
        let mut queues = queues();
        let _wake = queues.attach(ID, minute(), s(100));
        queues.on_event(4, &ended(WaitEnd::Granted), s(103));
        queues.detach(ID, true, s(103));
        assert_eq!(queues.tick(s(150), GAP_MAX), (vec![], vec![]));
    }

    #[test]
    fn claiming_all_grants_affects_neither_later_grants_nor_other_sessions() {
        let other = SessionKey { index: 8, ..ID.0 };
        let mut queues = disconnected(100);
        queues.on_event(4, &ended(WaitEnd::Granted), s(101));
        queues.claim_all(ID.0, 4);
        let claimed = [(ID.0, 4), (ID.0, 5), (other, 4)];
        assert_eq!(
            claimed.map(|(session, index)| queues.is_claimed(session, index)),
            [true, false, false]
        );
    }

    #[test]
    fn a_wait_that_is_granted_while_it_is_being_ended_gets_a_new_deadline() {
        let mut queues = disconnected(100);
        assert_eq!(queues.tick(s(110), GAP_MAX), (vec![], vec![ID]));
        queues.on_event(4, &ended(WaitEnd::Granted), s(110));
        queues.abandoned.settle(&[ID], true);
        assert_eq!(queues.tick(s(120), GAP_MAX), (vec![], vec![ID]));
    }

    #[test]
    fn events_from_before_the_leadership_are_ignored() {
        let mut queues = queues();
        queues.on_event(3, &begun(), s(101));
        queues.on_event(3, &ended(WaitEnd::Granted), s(101));
        assert_eq!(queues.tick(s(200), GAP_MAX), (vec![], vec![]));
    }

    #[test]
    fn a_wait_that_has_ended_without_a_grant_is_forgotten() {
        let mut queues = disconnected(102);
        queues.on_event(4, &ended(WaitEnd::Cancelled), s(103));
        assert_eq!(queues.tick(s(159), GAP_MAX), (vec![], vec![]));
        assert_eq!(queues.tick(s(200), GAP_MAX), (vec![], vec![]));
    }

    #[test]
    fn a_new_leader_gives_waits_their_whole_time_and_callers_ten_seconds_to_come() {
        let mut queues = queues();
        queues.begin(3, s(200));
        queues.load(ID, minute(), s(200));
        assert_eq!(queues.tick(s(209), GAP_MAX), (vec![], vec![]));
        assert_eq!(queues.tick(s(210), GAP_MAX), (vec![], vec![ID]));
        queues.abandoned.settle(&[ID], false);
        assert_eq!(queues.tick(s(211), GAP_MAX), (vec![], vec![ID]));
        assert_eq!(queues.tick(s(260), GAP_MAX), (vec![ID], vec![]));
    }

    #[tokio::test]
    async fn attached_calls_are_woken_when_the_leadership_ends() {
        let mut queues = queues();
        let woken = queues.attach(ID, minute(), s(100)).notified_owned();
        queues.end();
        woken.await;
    }
}
