//! The quiet second, and this node's estimate of the time.
//!
//! Invariant: for [`QUIET`] after its start or a jump of its wall clock, a process does not lead,
//! campaign, vote or acknowledge. Either event may mean that the machine was rolled back, which the
//! node cannot detect by itself.
//!
//! Within that second, any leader that this node had helped to depose stops sending (`leading.rs`).
//! Also, every clock that agrees with the majority moves past the timestamp of any batch that the node
//! has lost. Without the wait, an epoch could be issued twice.

use std::collections::BTreeMap;

use epoch_core::NodeId;

use super::Protocol;
use super::clocks::{ClockAgreement, TimeEstimate};
use crate::clock::Reading;
use crate::timing::{CLOCKS_APART_MAX, DEFER_FOR, QUIET, ROUND_TRIP_MAX};

impl Protocol {
    /// Sets the time that all later calls use. A jump of the wall clock restarts the quiet second.
    pub(crate) fn advance(&mut self, now: Reading) {
        self.now = now;
        if self.clocks.has_jumped(now) {
            self.restart_quiet_second();
            tracing::warn!(
                node = self.me,
                "the wall clock has jumped: this node pauses for {QUIET:?}"
            );
        }
    }

    /// Whether this process is in its quiet second.
    pub(crate) fn is_quiet(&self) -> bool {
        self.now.boot < self.quiet_until
    }

    /// Restarts the quiet second and discards the known time: the machine may have been rolled
    /// back.
    pub(crate) fn restart_quiet_second(&mut self) {
        self.clocks.forget();
        self.quiet_until = self.now.boot + QUIET;
        self.defers_since = self.quiet_until;
    }

    /// Whether this node knows the time and its clock is not off. Only then could it issue epochs as
    /// leader.
    pub(crate) fn clock_allows_leading(&mut self) -> bool {
        let time = self.time();
        time.known.is_some() && time.agreement != ClockAgreement::Off
    }

    pub(super) fn another_knows_time(&self) -> bool {
        self.reachable_voters().any(|(_, status)| status.knows_time)
    }

    /// How many milliseconds each peer's clock is ahead of this node's.
    pub(crate) fn peers_ahead_ms(&self) -> BTreeMap<NodeId, i64> {
        self.clocks.ahead_ms(self.now)
    }

    /// Estimates the time, and logs a change in the clocks' agreement.
    pub(crate) fn time(&mut self) -> TimeEstimate {
        let time = self.clocks.time(self.now, &self.voters);
        if time.known.is_some() {
            self.yields_after = DEFER_FOR;
        }
        if time.agreement != self.agreement && !self.is_quiet() {
            self.agreement = time.agreement;
            let node = self.me;
            let known = time.known.is_some();
            match time.agreement {
                ClockAgreement::Agrees => {
                    tracing::info!(node, "the clock agrees with those of a majority of voters");
                }
                ClockAgreement::Disagrees => tracing::warn!(
                    node,
                    known,
                    "the clocks of a majority cannot be confirmed: too few voters are reachable \
                     within {ROUND_TRIP_MAX:?}, or their clocks differ by more than {CLOCKS_APART_MAX:?}"
                ),
                ClockAgreement::Off => tracing::error!(
                    node,
                    peers_ahead_ms = ?self.peers_ahead_ms(),
                    "this node's clock is off from those of a majority of voters by more than \
                     {CLOCKS_APART_MAX:?}: it does not lead; correct its clock"
                ),
            }
        }
        time
    }
}
