//! Does for an unchanged agent what a library does in a block: it remembers which writes the client
//! has seen an answer to.
//!
//! **Invariant:** the repetition of an unnamed write that got no answer is never sent. In a step it
//! is replayed under the step's name, which belongs to the first unnamed write. Once the client has
//! seen that write done, even an equal one is refused, because a replay would skip it.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio_util::sync::CancellationToken;

use crate::gate::Action;
use crate::json::text_at;
use crate::naming::{self, Naming};
use crate::refusal::Result;

/// How many calls are remembered beyond those that are running. A client's cancellation can cross
/// its call's response, which the client then discards.
const ENDED_MAX: usize = 256;

/// How far a fenced call has come. The call's task shares this with the loop that reads the client.
#[derive(Default)]
pub(super) struct Progress {
    /// Cancelled once the client no longer waits: it has its response, or has cancelled the call.
    pub(super) wait_ended: CancellationToken,
    /// Set once the gate has given the call its permit.
    pub(super) is_admitted: AtomicBool,
    /// Set if the client's response says that the call has used up the name of its step.
    has_used_step: AtomicBool,
}

impl Progress {
    /// Call this before the client gets the response.
    pub(super) fn record_response(&self, response: &[u8]) {
        let mark = text_at(response, "result._meta.epochd/step");
        let is_done = mark.as_deref() == Some("done");
        self.has_used_step.store(is_done, Ordering::SeqCst);
    }
}

struct Call {
    /// The JSON-RPC id, as JSON.
    id: String,
    /// The digest of the payload, if the write is unnamed.
    unnamed: Option<[u8; 32]>,
    progress: Arc<Progress>,
}

/// The fenced calls of the wrapper's client.
#[derive(Default)]
pub(super) struct Calls {
    /// The oldest call is first.
    latest: VecDeque<Call>,
    /// The payloads of the unnamed writes that the client has given up waiting for.
    unanswered: BTreeSet<[u8; 32]>,
    /// The payload of the step's first unnamed write.
    step_write: Option<[u8; 32]>,
    /// Whether a call that has left `latest` has used up the name of its step.
    has_used_step: bool,
}

impl Calls {
    /// Records a call that begins, and returns its action or its refusal. The rules for unnamed
    /// writes apply only if the call `is_tracked`.
    pub(super) fn begin(
        &mut self,
        id: String,
        action: Result<Action>,
        is_tracked: bool,
        progress: &Arc<Progress>,
    ) -> Result<Action> {
        while self.latest.len() > ENDED_MAX
            && let Some(call) = self.latest.pop_front_if(|call| !call.is_awaited())
        {
            self.has_used_step |= call.has_used_step();
        }
        let action = action?;
        let is_unnamed = is_tracked && action.naming != Naming::Declared;
        let unnamed = action
            .call
            .as_ref()
            .filter(|_| is_unnamed)
            .map(|call| call.payload.0);
        if let Some(payload) = unnamed {
            self.admit_unnamed(payload, action.naming)?;
        }
        let progress = Arc::clone(progress);
        self.latest.push_back(Call {
            id,
            unnamed,
            progress,
        });
        Ok(action)
    }

    fn admit_unnamed(&mut self, payload: [u8; 32], naming: Naming) -> Result<()> {
        if naming == Naming::Step {
            let is_used = self.has_used_step || self.latest.iter().any(Call::has_used_step);
            return if is_used || *self.step_write.get_or_insert(payload) != payload {
                Err(naming::second_in_step())
            } else {
                Ok(())
            };
        }
        // A client that repeats a running call has timed out, even if it has sent no cancellation.
        let is_running = |call: &Call| call.unnamed == Some(payload) && call.is_awaited();
        if self.latest.iter().any(is_running) {
            self.unanswered.insert(payload);
        }
        if self.unanswered.contains(&payload) {
            return Err(naming::unanswered());
        }
        Ok(())
    }

    /// Ends the client's wait for a call. Returns false if no fenced call has this id.
    pub(super) fn cancel(&mut self, id: &str) -> bool {
        let place = self.latest.iter().rposition(|call| call.id == id);
        let Some(call) = place.and_then(|place| self.latest.remove(place)) else {
            return false;
        };
        // Cancel first: a call that has no permit by then is never sent.
        call.progress.wait_ended.cancel();
        if call.progress.is_admitted.load(Ordering::SeqCst) {
            self.unanswered.extend(call.unnamed);
        }
        true
    }
}

impl Call {
    fn is_awaited(&self) -> bool {
        !self.progress.wait_ended.is_cancelled()
    }

    fn has_used_step(&self) -> bool {
        self.unnamed.is_some() && self.progress.has_used_step.load(Ordering::SeqCst)
    }
}
