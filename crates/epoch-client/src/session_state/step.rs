//! The state of one attempt at a step, whose grant can move to a higher epoch.
//!
//! Invariant: the end of the step's epoch is not yet its loss. A step beside it may have been
//! retried, so `lost` is cancelled only once the step has failed to follow.

use std::sync::{Arc, OnceLock};

use epoch_core::{AttemptNumber, Epoch, GrantHandle, StepNumber, Task};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::grant::SharedGrant;
use crate::error::Error;

#[derive(Debug)]
pub(crate) struct SharedStep {
    pub(crate) handle: GrantHandle,
    pub(crate) number: StepNumber,
    pub(crate) attempt: Option<AttemptNumber>,
    pub(crate) task: Task,
    /// The grant of the highest epoch that this attempt has been given.
    pub(crate) current: watch::Sender<Arc<SharedGrant>>,
    /// A child of the session's token.
    pub(crate) lost: CancellationToken,
    /// The cluster's refusal, if a later attempt or step has replaced this one.
    pub(crate) replacement: OnceLock<Error>,
}

impl SharedStep {
    pub(crate) fn current(&self) -> Arc<SharedGrant> {
        Arc::clone(&self.current.borrow())
    }

    /// Waits until the step has an epoch above `epoch`, or is lost.
    pub(crate) async fn moved_above(&self, epoch: Epoch) {
        let mut current = self.current.subscribe();
        let moved = async { drop(current.wait_for(|grant| grant.epoch() > epoch).await) };
        self.lost.run_until_cancelled(moved).await;
    }
}
