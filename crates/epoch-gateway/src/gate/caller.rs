//! The reply channel from an action's task to the request that started it.

use tokio::sync::oneshot;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::action::Passed;
use crate::refusal::Result;

/// The request that waits for an action's result. A drain waits until every caller has its reply.
pub(super) struct Caller<A> {
    result: oneshot::Sender<Result<Passed<A>>>,
    running: TaskTrackerToken,
}

impl<A> Caller<A> {
    pub(super) fn new(running: TaskTrackerToken) -> (Self, oneshot::Receiver<Result<Passed<A>>>) {
        let (result, reply) = oneshot::channel();
        (Self { result, running }, reply)
    }

    /// Whether the request was dropped, as when its client has disconnected.
    pub(super) fn has_left(&self) -> bool {
        self.result.is_closed()
    }

    pub(super) fn reply(self, result: Result<Passed<A>>) {
        drop(self.result.send(result));
        // Release the token last, so that a shutdown waits for the reply.
        drop(self.running);
    }
}
