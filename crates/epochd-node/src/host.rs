//! This file implements the interface through which consensus calls the node. The events of applied
//! entries go to the leader's timers, the watches, the history and the keepalive streams.

use std::sync::Arc;
use std::time::Duration;

use epoch_core::epoch_time::ms_of;
use epochd_consensus::Host;
use epochd_history::Block;
use epochd_machine::{GrantEventKind, State, StateEvent};
use tokio::sync::mpsc;

use crate::events::notices::Notices;
use crate::events::watch::Watches;
use crate::history::shared::NodeHistory;
use crate::monitoring::metrics::Metrics;
use crate::program::Program;

#[derive(Debug)]
pub(crate) struct NodeHost {
    /// Sends events to the timer task, each with its log index; `None` means that a snapshot was
    /// installed. The channel is unbounded, because that task always drains it, even on a follower.
    pub(crate) timers: mpsc::UnboundedSender<(u64, Option<StateEvent>)>,
    pub(crate) watches: Watches,
    pub(crate) history: Arc<NodeHistory>,
    pub(crate) notices: Notices,
    pub(crate) metrics: Metrics,
    pub(crate) program: &'static dyn Program,
}

impl NodeHost {
    fn count(&self, event: &StateEvent) {
        use GrantEventKind::{Granted, Transferred};
        let principals = &self.metrics.principals;
        match event {
            StateEvent::SessionEnded { expired: true, .. } => {
                self.metrics.sessions_expired.increment(1);
            }
            StateEvent::Grant(grant) => {
                let is_new = matches!(grant.kind, Granted | Transferred);
                self.metrics.grants.increment(is_new.into());
                if let Some(ended) = grant.ended {
                    let held_ms = grant.time_ms.saturating_sub(ms_of(ended.get()));
                    principals.held(grant.ended_for.as_ref(), Duration::from_millis(held_ms));
                }
            }
            StateEvent::WaitEnded {
                principal,
                waited_ms: Some(waited_ms),
                ..
            } => principals.queued(principal.as_ref(), Duration::from_millis(*waited_ms)),
            StateEvent::AttemptReplaced => self.metrics.attempts_replaced.increment(1),
            _ => {}
        }
    }
}

impl Host for NodeHost {
    fn applied(&self, index: u64, events: Vec<StateEvent>, is_replay: bool) {
        self.program.observe(&events);
        self.notices.publish(&events);
        let mut grants = Vec::with_capacity(events.len());
        for event in events {
            if !is_replay {
                self.count(&event);
            }
            match event {
                StateEvent::Grant(grant) => grants.push(grant),
                StateEvent::Logged(blocks) => self.history.append(blocks),
                // The timer task is gone only when the node stops.
                other => drop(self.timers.send((index, Some(other)))),
            }
        }
        self.watches.publish(index, grants);
    }

    fn skipped_to(&self, index: u64, state: &State) {
        let edge = state.history().cloned().unwrap_or_default();
        self.history.append(vec![Block::new(edge)]);
        self.watches.skip_to(index);
        self.notices.end_all();
        drop(self.timers.send((index, None)));
    }

    fn saving(&self) {
        epochd_consensus::plant!(HistoryNotFlushed => return);
        self.history.flush();
    }

    fn flushed(&self, took: Duration) {
        self.metrics.flush_seconds.record(took);
    }

    fn stop(&self, why: &str) -> ! {
        self.program.stop(why)
    }
}
