//! A grant that spans steps: detaching it, resuming it by its handle, and releasing it.
//!
//! Invariant: each resume has a lease of its own, even if this client already renews the session.
//! So a step starts from a fresh keepalive, and its end, its lapse or the loss of its epoch affects
//! no other step.

use std::sync::Arc;

use epoch_core::{GrantHandle, Reason};
use epoch_proto::v1;

use super::give_back;
use super::grant::Grant;
use super::handle::{Session, SessionOrigin};
use crate::client::Client;
use crate::error::{Error, ErrorKind};
use crate::loss::Loss;
use crate::session_state::certificate;
use crate::session_state::grant::{GrantIdentity, GrantOptions};
use crate::session_state::keepalive_handle::FirstKeepalive;
use crate::session_state::session::SessionFate;
use crate::wire::WireError;

impl Grant {
    /// Returns the handle by which other steps [resume](Client::resume_grant) this grant. It makes
    /// no call and changes nothing: until the grant is [detached](Self::detach), dropping it
    /// releases the scope.
    ///
    /// # Errors
    /// [`ErrorKind::Usage`] if the session has a stall limit, a holder key or other grants. Also
    /// fails if the grant is lost.
    pub fn handle(&self) -> Result<GrantHandle, Error> {
        let scope = self.scope();
        if let Some(loss) = self.loss() {
            return Err(Error::grant_lost(scope, loss));
        }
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
            return Ok(self.shared().handle(session.id()));
        };
        let message = format!("the grant of {scope} cannot be detached: {obstacle}");
        Err(Error::usage(message))
    }

    /// Ends this step, leaves the scope held, and returns the [handle](Self::handle) for the next
    /// step. That step must [resume](Client::resume_grant) the grant within its TTL.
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
    /// Resumes a grant for one step: the same epoch, a fresh certificate, renewal and the loss
    /// signal. It never acquires. Several steps may resume one handle at the same time.
    ///
    /// End the step with [`Grant::detach`]. Dropping the grant does the same in the background, and
    /// never releases the scope.
    ///
    /// # Errors
    /// `SESSION_EXPIRED` or `EPOCH_SUPERSEDED` if the grant is lost, or belongs to another
    /// principal. After [`ErrorKind::Unavailable`], the grant may still be held: try again.
    pub async fn resume_grant(&self, handle: &GrantHandle) -> Result<Grant, Error> {
        self.sessions().check_not_shut_down()?;
        let resumed = Box::pin(self.resume(handle)).await;
        resumed.map_err(|error| explain_resume(handle, error))
    }

    async fn resume(&self, handle: &GrantHandle) -> Result<Grant, Error> {
        let id = handle.session_id();
        let clock = &self.transport().options.clock;
        let mut lease = self.renew(id).await?;
        let request = v1::CertifyRequest {
            scope: handle.scope().as_str().to_owned(),
            epoch: handle.epoch().get(),
            session_id: id.to_string(),
            audience: handle.audience().to_vec(),
            signatures: handle.signatures(),
        };
        let token = self.certify(request).await?.certificate;
        // Renew again if the Certify call was slow, as during an election. Otherwise the step would
        // begin with a lease that is about to lapse.
        if lease.left_ms(clock.now_ms()) < lease.ttl_ms() / 2 {
            lease = self.renew(id).await?;
        }

        let malformed = |fault| Error::malformed("Certify", fault);
        let claims = certificate::claims(&token).ok_or_else(|| malformed(WireError::NoClaims))?;
        let is_same = claims.scope() == handle.scope() && claims.epoch() == handle.epoch();
        let held = claims.grant().filter(|_| is_same);
        let held = held.ok_or_else(|| malformed(WireError::OtherGrant))?;
        let origin = SessionOrigin {
            holder: held.holder.clone(),
            attempt: None,
            has_holder_key: claims.confirmation().is_some(),
            is_resumed: true,
        };
        let shared = self.new_lease(id, lease, false);
        shared.set_fate(SessionFate::Resumed);
        let session = Session::new(self.clone(), Arc::new(shared), origin);
        let identity = GrantIdentity {
            scope: handle.scope().clone(),
            epoch: handle.epoch(),
            incarnation: claims.incarnation(),
            position: claims.position(),
        };
        let options = GrantOptions {
            audience: handle.audience().to_vec(),
            signatures: handle.signatures(),
            ..GrantOptions::default()
        };
        let grant = Grant::new(session.clone(), identity, &options, token);
        // Send a keepalive on the stream at once, to subscribe to loss notices. Its digest reveals
        // a loss since the Certify call.
        let due_ms = clock.now_ms();
        session.start(FirstKeepalive::WithDigest { due_ms }).await?;
        Ok(grant)
    }

    /// Releases a grant that spans steps, by closing its session. Steps that still run lose the
    /// grant, those of this client at once. Returns false if the session no longer existed, or
    /// belongs to another principal.
    ///
    /// The handle's epoch is not compared. So after a [reissue](crate::Acquire::reissue) in that
    /// session, the old handle releases the new grant.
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

/// Rewords the failure of a resume, so that callers can tell a lost grant from one that they may
/// try again.
fn explain_resume(handle: &GrantHandle, error: Error) -> Error {
    let grant = format!(
        "the grant of {} at epoch {}",
        handle.scope(),
        handle.epoch()
    );
    let lost = |reason| {
        let why = "it expired, was released or replaced, or belongs to another principal";
        Error::refused(reason, format!("{grant} is lost: {why}"))
            .with_next_step("take a new grant, and begin again with the first step")
    };
    match error.kind() {
        ErrorKind::Refused(reason @ (Reason::SessionExpired | Reason::EpochSuperseded)) => {
            lost(reason)
        }
        ErrorKind::SessionLost(Loss::Expired) => lost(Reason::SessionExpired),
        // Only this step's lease has lapsed. Another step may be renewing the session.
        ErrorKind::SessionLost(Loss::Lapsed | Loss::Denied) => {
            let message =
                format!("{grant} was not resumed: the keepalive took longer than its TTL");
            Error::unavailable(None, message)
        }
        _ => error,
    }
}
