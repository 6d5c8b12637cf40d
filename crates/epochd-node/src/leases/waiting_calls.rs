//! The calls that wait for a queued acquire.
//!
//! **Invariant: a call is attached to its wait for exactly as long as its [`Attached`] lives.**
//! When a caller disconnects, its handler is simply dropped. If that did not detach the call,
//! `queues.rs` would never give up the wait, or the grant that nobody received.

use std::sync::Arc;

use epochd_consensus::clock;
use epochd_machine::Wait;
use tokio::sync::Notify;

use super::queues::WaitId;
use crate::node::Node;

impl Node {
    /// Wakes every waiting call, so that it checks its credential and its permission again.
    pub fn wake_waiting_calls(self: &Arc<Self>) {
        let node = Arc::clone(self);
        tokio::spawn(async move {
            let mut after = None;
            while let Some(last) = { node.queues().wake_after(after) } {
                after = Some(last);
                tokio::task::yield_now().await;
            }
        });
    }
}

/// A call that is attached to a wait. Dropping it detaches the call.
#[derive(Debug)]
pub struct Attached<'a> {
    node: &'a Node,
    id: WaitId,
    wake: Arc<Notify>,
    answered: bool,
}

impl<'a> Attached<'a> {
    /// Attaches a call to the wait `id`. With `keeps_deadline`, the wait's time-out is not
    /// extended.
    pub fn new(node: &'a Node, id: WaitId, wait: Wait, keeps_deadline: bool) -> Self {
        let wake = match keeps_deadline {
            true => node.queues().resume(id, wait, clock::boot()),
            false => node.queues().attach(id, wait, clock::boot()),
        };
        Self {
            node,
            id,
            wake,
            answered: false,
        }
    }

    /// Returns a future that completes when the wait may have changed. Create it before checking
    /// whether the wait is over, and await it afterwards.
    pub fn woken(&self) -> tokio::sync::futures::OwnedNotified {
        Arc::clone(&self.wake).notified_owned()
    }

    /// Detaches a call that delivers the wait's result to its caller.
    pub fn answered(mut self) {
        self.answered = true;
    }
}

impl Drop for Attached<'_> {
    fn drop(&mut self) {
        let mut queues = self.node.queues();
        queues.detach(self.id, self.answered, clock::boot());
    }
}
