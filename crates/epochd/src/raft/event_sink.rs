//! Passes the events of applied entries to the leader's timers, the watches and the keepalive
//! streams.

use epoch_machine::StateEvent;
use tokio::sync::mpsc;

use crate::notices::Notices;
use crate::watch::Watches;

/// Where the apply loop sends events. Never blocks.
#[derive(Debug, Clone)]
pub(crate) struct EventSink {
    /// Events with their log index. Unbounded, because the timer task always drains it, also on a
    /// follower.
    timers: mpsc::UnboundedSender<(u64, StateEvent)>,
    watches: Watches,
    notices: Notices,
}

impl EventSink {
    pub(crate) fn new(
        watches: Watches,
        notices: Notices,
    ) -> (Self, mpsc::UnboundedReceiver<(u64, StateEvent)>) {
        let (timers, events) = mpsc::unbounded_channel();
        let event_sink = Self {
            timers,
            watches,
            notices,
        };
        (event_sink, events)
    }

    /// Publishes the events of the entry at `index`, in order.
    pub(super) fn publish(&self, index: u64, events: Vec<StateEvent>) {
        self.notices.publish(&events);
        let mut grants = Vec::new();
        for event in events {
            match event {
                StateEvent::Grant(grant) => grants.push(grant),
                other => {
                    // The timer task is gone only when the node stops.
                    drop(self.timers.send((index, other)));
                }
            }
        }
        self.watches.publish(index, grants);
    }

    /// The state now continues from a snapshot at `index`: the events up to there are not known.
    pub(super) fn skip_to(&self, index: u64) {
        self.watches.skip_to(index);
        self.notices.end_all();
    }
}
