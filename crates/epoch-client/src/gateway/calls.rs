//! What a grant remembers of its unnamed writes, which the gateway cannot know.
//!
//! **Invariant:** the gateway learns of each write that may be the repetition of an unanswered one,
//! and the caller learns of each write that the gateway took for its step's retry although it was new.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use epoch_core::Reason;

use crate::error::Error;
use crate::session::Grant;

#[derive(Debug, Default)]
pub(crate) struct GatewayCalls {
    /// Whether an answer has said that the write with the step's name is done.
    is_step_done: AtomicBool,
    /// The method and URL of a write that took the step's name and failed. They are empty for a tool
    /// call.
    failed_as_step: OnceLock<String>,
    /// The method and URL of each write without a key that got no answer.
    unanswered: Mutex<BTreeSet<String>>,
}

impl Grant {
    /// Whether `request` may take the name of the grant's step. After a write has failed under it,
    /// only that write may. Otherwise the step would pass, and its retry would be refused for good.
    pub(super) fn lends_step_to(&self, request: &str) -> bool {
        let failed = self.gateway_calls().failed_as_step.get();
        self.step().is_some() && failed.is_none_or(|failed| failed == request)
    }
}

impl GatewayCalls {
    /// Records the gateway's `mark` on an answer that has the step's name. Fails if the caller has
    /// already seen that name done, because it has then made a second write.
    pub(super) fn take_step(&self, mark: &str, request: &str) -> Result<(), Error> {
        if mark != "done" {
            self.failed_as_step.get_or_init(|| request.to_owned());
            return Ok(());
        }
        if !self.is_step_done.swap(true, Ordering::Relaxed) {
            return Ok(());
        }
        let message = "a step has made two unnamed writes, and one may have been skipped";
        Err(
            Error::refused(Reason::IntentReused, message).with_next_step(
                "give each an intent id, or make its route or tool `repeatable` (upgrade step \
             \"Name each write through a gateway\" in the changelog of 0.3.0)",
            ),
        )
    }

    fn unanswered(&self) -> MutexGuard<'_, BTreeSet<String>> {
        // Poisoning is harmless: each change is one insertion.
        self.unanswered
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// A write without a key. It counts as unanswered if this value is dropped before
/// [`answered`](Self::answered), as after an error or a time-out.
pub(super) struct PendingWrite {
    grant: Grant,
    /// The method and URL, or `None` once the write has its answer.
    request: Option<String>,
}

impl PendingWrite {
    pub(super) fn new(grant: &Grant, request: String) -> Self {
        Self {
            grant: grant.clone(),
            request: Some(request),
        }
    }

    /// Whether an earlier write with this method and URL got no answer.
    pub(super) fn is_repetition(&self) -> bool {
        let unanswered = self.grant.gateway_calls().unanswered();
        self.request
            .as_ref()
            .is_some_and(|request| unanswered.contains(request))
    }

    pub(super) fn answered(mut self) {
        self.request = None;
    }
}

impl Drop for PendingWrite {
    fn drop(&mut self) {
        self.grant
            .gateway_calls()
            .unanswered()
            .extend(self.request.take());
    }
}
