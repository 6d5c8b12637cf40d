//! How the clocks stand, for operators.

use std::sync::Arc;
use std::time::Duration;

use epoch_proto::v1;

use super::Node;
use crate::clock;
use crate::raft::{ClockReport, QUIET, Standing, Time};

const INTERVAL: Duration = Duration::from_secs(1);

impl Node {
    /// How this node's clock stands, and what it does to epochs.
    pub(crate) fn clock_status(&self) -> v1::Clock {
        let ClockReport {
            time,
            peers_ahead_ms,
        } = self.consensus.contact().clock_report();
        let state = self.state.read();
        let real_ms = real_ms(&time);
        // Clocks that agree differ, too: by less than the quiet second, which covers it.
        let ahead_ms = match real_ms.map_or(0, |real_ms| state.ahead_ms(real_ms)) {
            little if little <= clock::ms(QUIET) => 0,
            ahead_ms => ahead_ms,
        };
        let standing = match time.standing {
            Standing::Agrees => "agrees",
            Standing::Disagrees => "disagrees",
            Standing::Off => "off",
        };
        v1::Clock {
            standing: standing.to_owned(),
            knows_time: time.known.is_some(),
            guards: time.standing == Standing::Agrees && ahead_ms == 0,
            ahead_ms,
            poisoned: real_ms.is_some_and(|real_ms| state.is_poisoned(real_ms)),
            peers_ahead_ms,
        }
    }
}

/// What the cluster's time is compared with, in milliseconds since 1970. Against a clock that may be wrong
/// itself the comparison would say nothing.
pub(super) fn real_ms(time: &Time) -> Option<u64> {
    let is_known = time.known.is_some() || time.standing == Standing::Off;
    is_known.then_some(clock::ms(time.likely))
}

/// Counts and logs it. Never ends.
pub(super) async fn run(node: Arc<Node>) {
    let mut tick = tokio::time::interval(INTERVAL);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut said = v1::Clock {
        guards: true,
        ..v1::Clock::default()
    };
    loop {
        tick.tick().await;
        // Until then nobody has been heard.
        if node.consensus.contact().quiet_left().is_some() {
            continue;
        }
        let clock = node.clock_status();
        node.metrics.set_clock(&clock);
        tell(&node, &said, &clock);
        said = clock;
    }
}

fn tell(node: &Node, before: &v1::Clock, clock: &v1::Clock) {
    let node = node.id;
    let (ahead_ms, standing) = (clock.ahead_ms, &clock.standing);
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
