//! The quiet second, and this node's estimate of the time.

use std::collections::BTreeMap;
use std::time::Duration;

use epoch_core::NodeId;

use super::{DEFER_FOR, Liveness, LivenessState, QUIET};
use crate::clock::{self, Reading};
use crate::raft::clocks::{APART_MAX, ClockAgreement, TimeEstimate};

impl Liveness {
    /// How much of the quiet second is left; `None` when it is over.
    pub(crate) fn quiet_left(&self) -> Option<Duration> {
        let mut inner = self.lock();
        let now = inner.read_clocks();
        let left = inner.quiet_until.saturating_sub(now.boot);
        (!left.is_zero()).then_some(left)
    }

    /// Restarts the quiet second and discards the known time: the machine may have been rolled
    /// back.
    pub(crate) fn restart_quiet_second(&self) {
        let mut inner = self.lock();
        inner.clocks.forget();
        inner.restart_quiet_second(clock::boot());
    }

    /// Records a peer's clock from a ping that was sent and answered at these boot times.
    pub(crate) fn record_clock(
        &self,
        peer: NodeId,
        wall: Duration,
        asked: Duration,
        answered: Duration,
    ) {
        self.lock().clocks.record(peer, wall, asked, answered);
    }

    pub(crate) fn time(&self) -> TimeEstimate {
        self.lock().time().1
    }

    /// The time to stamp a batch with, in milliseconds since 1970; `None` if it is not known.
    pub(crate) fn known_ms(&self) -> Option<u64> {
        self.time().known.map(clock::ms)
    }

    /// Whether this node knows the time and its clock is not off: as leader it could issue epochs.
    pub(crate) fn clock_allows_leading(&self) -> bool {
        let time = self.time();
        time.known.is_some() && time.agreement != ClockAgreement::Off
    }

    /// The best guess of real time, in milliseconds since 1970.
    pub(crate) fn likely_ms(&self) -> u64 {
        clock::ms(self.time().likely)
    }

    /// The time, and how many milliseconds each peer's clock is ahead of this node's.
    pub(crate) fn clock_report(&self) -> (TimeEstimate, BTreeMap<NodeId, i64>) {
        let mut inner = self.lock();
        let (now, time) = inner.time();
        (time, inner.clocks.ahead_ms(now))
    }
}

impl LivenessState {
    /// Reads the clocks. A jump of the wall clock restarts the quiet second.
    pub(super) fn read_clocks(&mut self) -> Reading {
        let now = clock::read_both();
        if self.clocks.has_jumped(now) {
            self.restart_quiet_second(now.boot);
            tracing::warn!(
                node = self.me,
                "the wall clock has jumped: this node pauses for {QUIET:?}"
            );
        }
        now
    }

    fn restart_quiet_second(&mut self, now: Duration) {
        self.quiet_until = now + QUIET;
        self.defers_since = self.quiet_until;
    }

    /// Reads the clocks, and estimates the time.
    pub(super) fn time(&mut self) -> (Reading, TimeEstimate) {
        let now = self.read_clocks();
        (now, self.time_at(now))
    }

    /// Estimates the time, and logs a change in the clocks' agreement.
    pub(super) fn time_at(&mut self, now: Reading) -> TimeEstimate {
        let time = self.clocks.time(now, &self.voters);
        if time.known.is_some() {
            self.leads_for = DEFER_FOR;
        }
        if time.agreement != self.agreement && now.boot >= self.quiet_until {
            self.agreement = time.agreement;
            let (node, known) = (self.me, time.known.is_some());
            match time.agreement {
                ClockAgreement::Agrees => {
                    tracing::info!(node, "the clock agrees with those of a majority of voters");
                }
                ClockAgreement::Disagrees => tracing::warn!(
                    node,
                    known,
                    "the clocks of a majority cannot be confirmed: too few voters are reachable, or their \
                     clocks differ by more than {APART_MAX:?}"
                ),
                ClockAgreement::Off => tracing::error!(
                    node,
                    peers_ahead_ms = ?self.clocks.ahead_ms(now),
                    "this node's clock is off from those of a majority of voters by more than \
                     {APART_MAX:?}: it does not lead; correct its clock"
                ),
            }
        }
        time
    }
}
