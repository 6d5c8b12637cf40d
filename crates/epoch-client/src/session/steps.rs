//! A grant that spans steps: its handle and its run, detaching it, and releasing it by its handle.

use epoch_core::{AttemptNumber, GrantHandle, StepNumber, Task};
use epoch_proto::v1;

use super::give_back;
use super::grant::Grant;
use crate::client::Client;
use crate::error::Error;
use crate::loss::Loss;
use crate::session_state::session::SessionFate;

impl Grant {
    /// The id of the run that holds this grant. Unlike the epoch, it is the same in all steps.
    #[must_use]
    pub fn run_id(&self) -> String {
        self.unchecked_handle().run_id()
    }

    /// The position of the step that has [resumed](Client::resume_step) this grant.
    #[must_use]
    pub fn step(&self) -> Option<StepNumber> {
        Some(self.shared_step()?.number)
    }

    /// The task of the grant's step, or else of its session. All attempts share the task's
    /// [intents](Task::intent).
    #[must_use]
    pub fn task(&self) -> Option<&Task> {
        match self.shared_step() {
            Some(step) => Some(&step.task),
            None => Some(&self.session().attempt()?.task),
        }
    }

    /// The number of this attempt at the [task](Self::task), if it has one.
    #[must_use]
    pub fn attempt(&self) -> Option<AttemptNumber> {
        match self.shared_step() {
            Some(step) => step.attempt,
            None => Some(self.session().attempt()?.number),
        }
    }

    fn unchecked_handle(&self) -> GrantHandle {
        match self.shared_step() {
            Some(step) => step.handle.clone(),
            None => self.shared().handle(self.session().id()),
        }
    }

    /// Returns the handle by which other steps [resume](Client::resume_step) this grant. All steps
    /// of a run have the same one. This makes no call and changes nothing: until the grant is
    /// [detached](Self::detach), dropping it releases the scope.
    ///
    /// # Errors
    /// [`ErrorKind::Usage`](crate::ErrorKind::Usage) if the session has a stall limit, a holder key
    /// or other grants. Also fails if the grant is lost.
    pub fn handle(&self) -> Result<GrantHandle, Error> {
        let scope = self.scope();
        self.check()?;
        let session = self.session();
        let obstacle = if session.shared().progress_mark().is_some() {
            "it has a stall limit, and nothing reports progress between steps; take it without \
             one, and let its TTL limit the pauses"
        } else if session.has_holder_key() {
            "its certificates are bound to a key that other processes lack; take it without a key"
        } else if session.shared().registry().has_live_grant_beside(scope) {
            "its session holds other scopes, which the last step would release too; take it in a \
             session of its own"
        } else {
            return Ok(self.unchecked_handle());
        };
        let message = format!("the grant of {scope} cannot be detached: {obstacle}");
        Err(Error::usage(message))
    }

    /// Ends this step, leaves the scope held, and returns the [handle](Self::handle) for the next
    /// step. That step must [resume](Client::resume_step) the grant within its TTL.
    ///
    /// This sends one last keepalive, so that the whole TTL is left, and waits for it for at most
    /// [`Options::attempt_timeout`](crate::Options::attempt_timeout). Renewal stops when the last
    /// clone of the grant and of its session is dropped. Neither that nor [`Client::shutdown`]
    /// releases the scope, even if this future is dropped before it completes.
    ///
    /// # Errors
    /// The same errors as [`handle`](Self::handle). An unanswered keepalive is no error.
    pub async fn detach(self) -> Result<GrantHandle, Error> {
        let handle = self.handle()?;
        let session = self.session();
        session.shared().set_fate(SessionFate::Detached);
        give_back::renew_last(session.client(), session.shared()).await;
        match session.loss() {
            Some(Loss::Expired) => Err(Error::session_lost(Loss::Expired)),
            Some(_) | None => Ok(handle),
        }
    }
}

impl Client {
    /// Releases a grant that spans steps, by closing its session. Steps that still run lose the
    /// grant, those of this client at once. Returns false if the session no longer existed, or
    /// belongs to another principal.
    pub async fn release_grant(&self, handle: &GrantHandle) -> Result<bool, Error> {
        let id = handle.session_id();
        // Signal the loss first: work must stop before the cluster can grant the scope again.
        let leases = self.sessions().leases_of(id);
        for lease in &leases {
            lease.lose(Loss::Closed);
        }
        let session_id = id.to_string();
        let closed = self.close(v1::CloseRequest { session_id }).await?.closed;
        for lease in &leases {
            lease.close_confirmed();
        }
        Ok(closed)
    }
}
