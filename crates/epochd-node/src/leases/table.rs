//! This table holds the time at which each session expires. Only the leader has it, in memory.
//!
//! # Invariants
//!
//! - **A deadline is at least one TTL after the last accepted keepalive, and never moves back.**
//!   The holder relies on that time, whatever the order in which its keepalives are handled.
//! - **Once a session's expiry is proposed, no keepalive renews it.** A proposal cannot be
//!   withdrawn, so the holder would be promised a TTL, and lose its grants a moment later.
//! - **Deadlines belong to one leadership.** If this node leads again, another leader may have
//!   renewed the sessions in between, and the old deadlines would expire them early.
//!
//! A session with a stall limit is renewed only while its progress mark moves. So a worker that
//! hangs loses its lease, although its client's thread still sends keepalives. Marks are not
//! replicated: the limit starts over under each leader.

use std::collections::BTreeMap;
use std::time::Duration;

use epochd_consensus::plant;
use epochd_machine::{Leadership, SessionKey, StateEvent, Ttl};

use super::deadlines::Deadlines;
use super::pieces::discard;

/// A new leader gives each session its full TTL plus this time.
pub(crate) const NEW_LEADER_GRACE: Duration = Duration::from_secs(1);

/// Why a keepalive is not acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RenewError {
    /// These leases belong to another leadership, or to none.
    NotLeader,
    /// The session's expiry has been proposed.
    Expiring,
    /// The session's progress mark has not moved within its stall limit.
    Stalled,
}

/// What the leases need to know of a keepalive.
#[derive(Debug, Clone, Copy)]
pub struct Renewal {
    /// The session's TTL.
    pub ttl: Ttl,
    /// The session's stall limit, if it has one.
    pub stall_limit: Option<Ttl>,
    /// The keepalive's progress mark.
    pub progress: Option<u64>,
    /// When the keepalive arrived.
    pub arrived: Duration,
}

/// A session's progress mark, and when it last moved.
#[derive(Debug, Clone, Copy)]
struct ProgressMark {
    mark: Option<u64>,
    moved: Duration,
    /// Whether the last keepalive was refused because the mark had not moved.
    is_stalled: bool,
}

/// The deadlines of all sessions, under one leadership.
#[derive(Debug, Default)]
pub struct Leases {
    leadership: Option<Leadership>,
    begun: Duration,
    deadlines: Deadlines<SessionKey>,
    /// The progress marks of the sessions that have a stall limit and were renewed under this
    /// leadership.
    progress: BTreeMap<SessionKey, ProgressMark>,
}

impl Leases {
    /// Starts a leadership at `now`. The sessions are then added by [`Self::load`].
    pub(crate) fn begin(&mut self, leadership: Leadership, now: Duration) {
        self.end();
        self.leadership = Some(leadership);
        self.begun = now;
        plant!(WokenLeaderExpires, self.deadlines.begin(now) => ());
    }

    /// Adds a session from before this leadership, with its last renewal if that is known.
    ///
    /// The session gets its full TTL plus a second, so that its holder can find this leader. But
    /// frequent elections must not keep a dead holder's session alive, so the lease ends at most
    /// one and a half TTLs after its last renewal. With either bound, the lease lasts at least one
    /// TTL after every acknowledged keepalive.
    pub(crate) fn load(&mut self, session: SessionKey, ttl: Ttl, renewed: Option<Duration>) {
        let begun = self.begun;
        let ttl = ttl_of(ttl);
        let full = plant!(HastyLeader, begun + ttl + NEW_LEADER_GRACE => begun + ttl / 2);
        let deadline = renewed.map_or(full, |renewed| full.min(renewed + ttl + ttl / 2));
        plant!(WokenLeaderExpires => if self.deadlines.get(&session).is_some() { return });
        self.deadlines.load(session, deadline);
    }

    /// Ends the leadership, and forgets its leases.
    pub(crate) fn end(&mut self) {
        plant!(WokenLeaderExpires => return self.leadership = None);
        self.leadership = None;
        self.deadlines.clear();
        let rows = self.progress.len();
        discard(std::mem::take(&mut self.progress), rows);
    }

    /// The time left of a session's lease.
    pub fn left(&self, session: SessionKey, now: Duration) -> Option<Duration> {
        let (deadline, _) = self.deadlines.get(&session)?;
        Some(deadline.saturating_sub(now))
    }

    /// Starts or removes a lease when an applied event opens or ends its session.
    pub(crate) fn on_event(&mut self, event: &StateEvent, now: Duration) {
        if self.leadership.is_none() {
            return;
        }
        match event {
            // Keep an existing deadline: the session may predate this leadership, or be renewed
            // already. The handler of a repeated Open renews the lease itself, like a keepalive.
            StateEvent::SessionOpened { session, ttl, new }
                if *new && self.deadlines.get(session).is_none() =>
            {
                self.deadlines.set(*session, now + ttl_of(*ttl));
            }
            StateEvent::SessionEnded { session, .. } => {
                self.deadlines.remove(session);
                self.progress.remove(session);
            }
            _ => {}
        }
    }

    /// Renews a lease from the keepalive's arrival. The caller must confirm the leadership before
    /// it acknowledges the keepalive.
    pub fn renew(
        &mut self,
        leadership: Leadership,
        session: SessionKey,
        renewal: Renewal,
    ) -> Result<(), RenewError> {
        if self.leadership != Some(leadership) {
            return Err(RenewError::NotLeader);
        }
        let old = match self.deadlines.get(&session) {
            Some((_, is_ending)) if is_ending => return Err(RenewError::Expiring),
            Some((old, _)) => old,
            // The session has no deadline yet: the takeover has not reached it, or its open event
            // is still queued.
            None => Duration::ZERO,
        };
        let is_stalled = self.track_progress(session, renewal);
        if is_stalled {
            return Err(RenewError::Stalled);
        }
        plant!(KeepaliveIgnored => return Ok(()));
        let deadline = old.max(renewal.arrived + ttl_of(renewal.ttl));
        let deadline = plant!(LeaseCountsEarly, deadline => deadline - NEW_LEADER_GRACE);
        self.deadlines.set(session, deadline);
        Ok(())
    }

    /// Restarts the stall limit of a session that was just opened, or reopened by a restarted
    /// worker.
    pub fn opened(&mut self, session: SessionKey, arrived: Duration) {
        if let Some(progress) = self.progress.get_mut(&session) {
            progress.moved = progress.moved.max(arrived);
            progress.is_stalled = false;
        }
    }

    /// Records a keepalive's progress mark, and returns whether the session has stalled.
    fn track_progress(&mut self, session: SessionKey, renewal: Renewal) -> bool {
        let Some(limit) = renewal.stall_limit else {
            return false;
        };
        let fresh = ProgressMark {
            mark: renewal.progress,
            moved: renewal.arrived,
            is_stalled: false,
        };
        let progress = self.progress.entry(session).or_insert(fresh);
        // A keepalive without a mark reports no progress.
        if renewal.progress.is_some() && progress.mark != renewal.progress {
            *progress = fresh;
        }
        progress.is_stalled = renewal.arrived.saturating_sub(progress.moved) > ttl_of(limit);
        progress.is_stalled
    }

    /// Whether the session's last keepalive was refused as stalled.
    pub fn has_stalled(&self, session: SessionKey) -> bool {
        self.progress
            .get(&session)
            .is_some_and(|progress| progress.is_stalled)
    }

    /// Returns the sessions that have run out at `now`, and marks them as expiring. A pause of this
    /// process is first added to every deadline.
    pub(crate) fn tick(&mut self, now: Duration, gap_max: Duration) -> Vec<SessionKey> {
        if self.leadership.is_none() {
            return Vec::new();
        }
        let gap_max = plant!(WokenLeaderExpires, gap_max => Duration::MAX);
        let (due, paused) = self.deadlines.tick(now, gap_max);
        if let Some(gap) = paused {
            tracing::warn!(
                gap_ms = gap.as_millis(),
                "this process was paused: leases are extended"
            );
            for progress in self.progress.values_mut() {
                progress.moved += gap;
            }
        }
        due
    }

    /// Records the result of proposing these expiries: see [`Deadlines::settle`].
    pub(crate) fn settle(
        &mut self,
        leadership: Leadership,
        sessions: &[SessionKey],
        expired: bool,
    ) {
        if expired || self.leadership == Some(leadership) {
            self.deadlines.settle(sessions, expired);
        }
        if expired {
            for session in sessions {
                self.progress.remove(session);
            }
        }
    }
}

fn ttl_of(ttl: Ttl) -> Duration {
    Duration::from_millis(ttl.ms())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leases::test_values::{SESSION, ms, ttl};

    const LEADERSHIP: Leadership = Leadership { term: 3, node: 1 };
    const GAP_MAX: Duration = Duration::from_millis(500);

    fn at(arrived: u64) -> Renewal {
        Renewal {
            ttl: ttl(1_000),
            stall_limit: None,
            progress: None,
            arrived: ms(arrived),
        }
    }

    /// Builds the leases of a leader that took over at 10 s. They hold one session, whose TTL is
    /// 1 s.
    fn leases(renewed: Option<u64>) -> Leases {
        let mut leases = Leases::default();
        leases.begin(LEADERSHIP, ms(10_000));
        leases.load(SESSION, ttl(1_000), renewed.map(ms));
        leases
    }

    /// Ticks every 100 ms, so that no pause is seen, and returns when the session expires.
    fn expiry(leases: &mut Leases) -> Option<u64> {
        let mut ticks = (10_000..20_000).step_by(100);
        ticks.find(|now| leases.tick(ms(*now), GAP_MAX) == [SESSION])
    }

    #[test]
    fn a_new_leader_gives_a_ttl_and_a_second_but_at_most_one_and_a_half_ttls_after_the_renewal() {
        assert_eq!(expiry(&mut leases(None)), Some(12_000));
        assert_eq!(expiry(&mut leases(Some(9_200))), Some(10_700));
    }

    #[test]
    fn a_leadership_inherits_no_deadline_from_an_earlier_one() {
        let mut leases = leases(Some(9_200));
        let later = Leadership { term: 5, node: 1 };
        leases.begin(later, ms(10_000));
        leases.load(SESSION, ttl(1_000), Some(ms(10_000)));
        assert_eq!(expiry(&mut leases), Some(11_500));
    }

    #[test]
    fn a_keepalive_extends_only_a_running_lease_of_its_own_leadership() {
        // The second keepalive is late, and must not shorten the lease.
        for (arrived, expires) in [(11_500, 12_500), (9_000, 12_000)] {
            let mut leases = leases(None);
            let later = Leadership { term: 4, node: 1 };
            let foreign = leases.renew(later, SESSION, at(15_000));
            assert_eq!(foreign, Err(RenewError::NotLeader));
            leases.renew(LEADERSHIP, SESSION, at(arrived)).unwrap();
            assert_eq!(expiry(&mut leases), Some(expires));
            let too_late = leases.renew(LEADERSHIP, SESSION, at(expires));
            assert_eq!(too_late, Err(RenewError::Expiring));
        }
    }

    #[test]
    fn an_applied_open_begins_a_lease_but_never_renews_one() {
        let opened = |new| StateEvent::SessionOpened {
            session: SESSION,
            ttl: ttl(1_000),
            new,
        };
        let mut leases = Leases::default();
        leases.begin(LEADERSHIP, ms(10_000));
        leases.on_event(&opened(true), ms(10_000));
        leases.on_event(&opened(false), ms(10_500));
        assert_eq!(expiry(&mut leases), Some(11_000));
    }

    #[test]
    fn an_expiry_that_failed_is_tried_again_and_an_ended_session_is_forgotten() {
        let mut leases = leases(None);
        assert_eq!(expiry(&mut leases), Some(12_000));
        leases.settle(LEADERSHIP, &[SESSION], false);
        assert_eq!(leases.tick(ms(12_100), GAP_MAX), [SESSION]);
        leases.settle(LEADERSHIP, &[SESSION], true);
        leases.settle(LEADERSHIP, &[SESSION], false);
        assert_eq!(leases.tick(ms(12_300), GAP_MAX), []);
    }

    /// A keepalive of a session with a stall limit of 2 s.
    fn marked(arrived: u64, progress: Option<u64>) -> Renewal {
        Renewal {
            stall_limit: Some(ttl(2_000)),
            progress,
            ..at(arrived)
        }
    }

    #[test]
    fn a_mark_that_does_not_move_is_renewed_for_the_stall_limit_only() {
        let mut leases = leases(None);
        let mut renew = |renewal| leases.renew(LEADERSHIP, SESSION, renewal);
        assert_eq!(renew(marked(10_000, None)), Ok(()));
        assert_eq!(renew(marked(11_000, Some(1))), Ok(()));
        assert_eq!(renew(marked(13_000, Some(1))), Ok(()));
        assert_eq!(renew(marked(13_100, Some(1))), Err(RenewError::Stalled));
        assert_eq!(renew(marked(13_200, Some(2))), Ok(()));
        assert_eq!(renew(marked(15_300, Some(2))), Err(RenewError::Stalled));
        // Neither a keepalive without a mark, nor a later one with the old mark, counts as
        // progress.
        assert_eq!(renew(marked(15_400, None)), Err(RenewError::Stalled));
        assert_eq!(renew(marked(15_500, Some(2))), Err(RenewError::Stalled));
        // The lease runs from the last accepted renewal: 13.2 s plus the TTL.
        assert_eq!(expiry(&mut leases), Some(14_200));
    }

    #[test]
    fn opening_a_stalled_session_again_restarts_its_stall_limit() {
        let mut leases = leases(None);
        let renew = |leases: &mut Leases, renewal| leases.renew(LEADERSHIP, SESSION, renewal);
        assert_eq!(renew(&mut leases, marked(10_000, Some(1))), Ok(()));
        let stalled = Err(RenewError::Stalled);
        assert_eq!(renew(&mut leases, marked(12_100, Some(1))), stalled);
        leases.opened(SESSION, ms(12_200));
        assert_eq!(renew(&mut leases, marked(12_200, None)), Ok(()));
        // The restarted worker counts its progress marks from the beginning again.
        assert_eq!(renew(&mut leases, marked(14_200, Some(1))), Ok(()));
        assert_eq!(renew(&mut leases, marked(14_300, Some(1))), stalled);
    }

    #[test]
    fn a_pause_of_the_leader_neither_expires_nor_stalls_a_session() {
        let mut leases = leases(None);
        let renew =
            |leases: &mut Leases, at| leases.renew(LEADERSHIP, SESSION, marked(at, Some(1)));
        assert_eq!(renew(&mut leases, 10_000), Ok(()));
        assert_eq!(leases.tick(ms(70_000), GAP_MAX), []);
        assert_eq!(renew(&mut leases, 71_000), Ok(()));
    }
}
