//! What a grant remembers of its unnamed writes, which the gateway cannot know.
//!
//! **Invariant:** the gateway learns of each write that may be the repetition of an unanswered one,
//! and the caller learns of each write that the gateway took for its step's retry although it was new.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use epoch_core::Reason;

use crate::error::Error;
use crate::session::Grant;

#[derive(Debug, Default)]
pub(crate) struct GatewayCalls {
    /// Whether an answer has said that the name of the grant's step is used up.
    has_used_step: AtomicBool,
    /// The method and URL of each write without a key that got no answer.
    unanswered: Mutex<BTreeSet<String>>,
}

impl GatewayCalls {
    /// Records an answer that has the step's name. Fails if it replays an answer that the caller has
    /// already seen, because the caller has then made a second write, which was not sent.
    pub(super) fn use_step(&self, is_replay: bool) -> Result<(), Error> {
        let was_used = self.has_used_step.swap(true, Ordering::Relaxed);
        if !(was_used && is_replay) {
            return Ok(());
        }
        let message = "a step's second unnamed write was not sent";
        Err(
            Error::refused(Reason::IntentReused, message).with_next_step(
                "give it an intent id, or make its route or tool `repeatable` (upgrade step \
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
