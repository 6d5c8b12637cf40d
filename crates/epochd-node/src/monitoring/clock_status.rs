//! This file reports the state of the clocks to operators, in the status, the metrics and the log.

use std::sync::Arc;
use std::time::Duration;

use epoch_proto::v1;
use epochd_consensus::timing::QUIET;
use epochd_consensus::{ClockAgreement, TimeEstimate, clock};

use crate::node::Node;

const INTERVAL: Duration = Duration::from_secs(1);

impl Node {
    /// Returns how this node's clock compares with the others', and what that means for epochs.
    pub(crate) fn clock_status(&self) -> v1::Clock {
        let time = self.consensus.time();
        let peers_ahead_ms = self.consensus.peers_ahead_ms();
        let state = self.state.read();
        let real_ms = real_ms(&time);
        // If replicated time is only slightly ahead, report 0. Even clocks that agree differ a
        // little. That is harmless, because a node stays out of Raft for a second after it starts.
        let ahead_ms = match real_ms.map_or(0, |real_ms| state.ahead_ms(real_ms)) {
            little if little <= clock::ms(QUIET) => 0,
            ahead_ms => ahead_ms,
        };
        let standing = match time.agreement {
            ClockAgreement::Agrees => "agrees",
            ClockAgreement::Disagrees => "disagrees",
            ClockAgreement::Off => "off",
        };
        v1::Clock {
            standing: standing.to_owned(),
            knows_time: time.known.is_some(),
            guards: time.agreement == ClockAgreement::Agrees && ahead_ms == 0,
            ahead_ms,
            poisoned: real_ms.is_some_and(|real_ms| state.is_poisoned(real_ms)),
            peers_ahead_ms,
        }
    }
}

/// Returns the real time to compare replicated time with, in milliseconds since 1970. `None` if the
/// only clock available may itself be wrong.
pub(crate) fn real_ms(time: &TimeEstimate) -> Option<u64> {
    let is_known = time.known.is_some() || time.agreement == ClockAgreement::Off;
    is_known.then_some(clock::ms(time.likely))
}

/// Updates the metrics, and logs changes. Never returns.
pub(crate) async fn run(node: Arc<Node>) {
    let mut tick = clock::ticks(INTERVAL);
    let mut logged = v1::Clock {
        guards: true,
        ..v1::Clock::default()
    };
    loop {
        tick.tick().await;
        // Right after a start, peers may not have answered yet.
        if node.consensus.is_quiet() {
            continue;
        }
        let clock = node.clock_status();
        node.metrics.set_clock(&clock);
        log_changes(&node, &logged, &clock);
        logged = clock;
    }
}

fn log_changes(node: &Node, before: &v1::Clock, clock: &v1::Clock) {
    let node = node.id;
    let ahead_ms = clock.ahead_ms;
    let standing = &clock.standing;
    if clock.poisoned && !before.poisoned {
        tracing::error!(
            node,
            ahead_ms,
            "the cluster's time is far ahead of real time: no epoch is given until real time has \
             caught up, or an operator's statement allows it (epochctl statement make clock)"
        );
    }
    if clock.guards && !before.guards {
        tracing::info!(node, "the clock guard is active again");
    }
    if !clock.guards && before.guards {
        tracing::warn!(
            node,
            standing,
            ahead_ms,
            "the clock guard is inactive: a rollback of the disks could repeat an epoch now; \
             `epochctl status` says why"
        );
    }
}
