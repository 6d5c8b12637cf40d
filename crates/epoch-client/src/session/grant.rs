//! The user's handle of one scope that a session holds.
//!
//! Invariant: a live grant has at most one handle, which all its [`Grant`] values share. A repeated
//! acquire or an adoption gets the existing one. With two handles, dropping one would release the
//! scope while the other is still in use.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use epoch_core::{Epoch, Holder, Incarnation, Position, Reason, Scope, SessionId};
use epoch_proto::v1;
use tokio_util::sync::CancellationToken;

use super::handle::Session;
use super::{give_back, refresh};
use crate::error::Error;
use crate::gateway::GatewayCalls;
use crate::loss::GrantLoss;
use crate::session_state::certificate::CurrentCertificate;
use crate::session_state::grant::{GrantIdentity, GrantKey, GrantOptions, SharedGrant};
use crate::session_state::session::SessionFate;
use crate::session_state::step::SharedStep;
use crate::sync::spawn_cleanup;
use crate::wire::{self, WireError};

/// One scope held by a session, with the certificate to attach to each write. The certificate is
/// refreshed in the background.
///
/// A grant keeps its session open, and clones share the grant. Dropping the last clone releases the
/// scope, best effort: in the background inside a tokio runtime, otherwise when the session ends.
/// Prefer [`Grant::release`]. [`Grant::keep`] and [`Grant::detach`] leave the scope held.
///
/// Until a background release completes, the session still holds the scope in the cluster, and
/// acquiring it again may fail with `ALREADY_HELD`. Call `release().await` first.
#[derive(Debug, Clone)]
pub struct Grant {
    handle: Arc<GrantOwner>,
}

#[derive(Debug)]
struct GrantOwner {
    session: Session,
    shared: Arc<SharedGrant>,
    kept: AtomicBool,
    /// Set if a step has resumed the grant. `shared` is then the step's first epoch.
    step: OnceLock<Arc<SharedStep>>,
    gateway_calls: GatewayCalls,
}

impl Grant {
    /// Builds a `Grant` from the answer to an acquire.
    pub(super) fn from_wire(
        session: Session,
        scope: &Scope,
        options: &GrantOptions,
        granted: v1::Grant,
    ) -> Result<Self, Error> {
        let id = identity(session.id(), scope, &granted)?;
        Ok(Self::new(session, id, options, granted.certificate))
    }

    /// Registers a grant. If the session has it already, this shares its state and its handle.
    pub(super) fn new(
        session: Session,
        id: GrantIdentity,
        options: &GrantOptions,
        token: String,
    ) -> Self {
        let certificate = CurrentCertificate {
            token: token.into(),
            requested_ms: session.shared().clock.now_ms(),
        };
        let mut registry = session.shared().registry();
        let shared = match registry.live(&id.key()) {
            Some((shared, handle)) => {
                shared.update_certificate(certificate);
                if let Some(Ok(handle)) = handle.map(Arc::downcast::<GrantOwner>) {
                    return Self { handle };
                }
                shared
            }
            None => {
                let session_lost = &session.shared().lost;
                Arc::new(SharedGrant::new(id, options, certificate, session_lost))
            }
        };
        let handle = Arc::new(GrantOwner {
            session: session.clone(),
            shared,
            kept: AtomicBool::new(false),
            step: OnceLock::new(),
            gateway_calls: GatewayCalls::default(),
        });
        registry.insert(&handle.shared, Arc::<GrantOwner>::downgrade(&handle));
        drop(registry);
        refresh::schedule(session.shared(), &handle.shared);
        Self { handle }
    }

    /// The scope.
    #[must_use]
    pub fn scope(&self) -> &Scope {
        &self.handle.shared.id.scope
    }

    /// The epoch. In a [step](crate::Step), it rises if a step beside it is retried or given up.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.shared().id.epoch
    }

    /// The name of the worker that took the grant.
    #[must_use]
    pub fn holder(&self) -> &Holder {
        self.session().holder()
    }

    /// The incarnation of the cluster that made the grant.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.shared().id.incarnation
    }

    /// The grant's position in the log.
    #[must_use]
    pub fn position(&self) -> Position {
        self.shared().id.position
    }

    /// Returns the newest certificate: a compact JWT, or several separated by commas if more
    /// signatures were requested. It is refreshed after three quarters of its lifetime, and within
    /// seconds if its signing key is retired. So read it for each use.
    #[must_use]
    pub fn certificate(&self) -> Arc<str> {
        self.shared().token()
    }

    /// The session that holds the grant.
    #[must_use]
    pub fn session(&self) -> &Session {
        &self.handle.session
    }

    /// Waits until the grant is known to be lost: its session is lost, the cluster has ended it, or
    /// it was released.
    pub async fn lost(&self) {
        // Check `loss` first: it reads the clock, and may see a lapse before the keepalive task
        // does.
        if self.loss().is_none() {
            self.lost_token().cancelled().await;
        }
    }

    /// A token that is cancelled when the grant is known to be lost. Give it to work that must stop
    /// then.
    #[must_use]
    pub fn lost_token(&self) -> CancellationToken {
        match self.shared_step() {
            Some(step) => step.lost.clone(),
            None => self.handle.shared.lost.clone(),
        }
    }

    /// Whether the grant is known to be lost.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.loss().is_some()
    }

    /// Returns why the grant is lost, or `None` if it is not known to be. Reads the clock, like
    /// [`Session::loss`].
    #[must_use]
    pub fn loss(&self) -> Option<GrantLoss> {
        let may_follow = self
            .shared_step()
            .is_some_and(|step| !step.lost.is_cancelled());
        let own = self.shared().own_loss();
        let own = own.filter(|loss| !may_follow || *loss != GrantLoss::Superseded);
        own.or_else(|| self.session().loss().map(GrantLoss::Session))
    }

    /// Fails if the grant is known to be lost. This makes no call.
    ///
    /// # Errors
    /// `ATTEMPT_REPLACED` if a later attempt or step has replaced this [step](crate::Step).
    /// Otherwise the error for the grant's [loss](Self::loss).
    pub fn check(&self) -> Result<(), Error> {
        let Some(loss) = self.loss() else {
            return Ok(());
        };
        let replacement = self.shared_step().and_then(|step| step.replacement.get());
        let replacement = replacement.cloned();
        Err(replacement.unwrap_or_else(|| Error::grant_lost(self.scope(), loss)))
    }

    /// Waits until the grant has an epoch above `epoch`, which only a [step](crate::Step) can get.
    ///
    /// # Errors
    /// Fails once the grant is lost, as [`check`](Self::check) does.
    pub async fn moved_above(&self, epoch: Epoch) -> Result<(), Error> {
        match self.shared_step() {
            Some(step) if !self.is_lost() => step.moved_above(epoch).await,
            Some(_) | None => self.lost().await,
        }
        self.check()
    }

    /// Call this when a resource has refused the epoch `refused` with `EPOCH_SUPERSEDED`. If it
    /// succeeds, a step beside this [step](crate::Step) has taken a new epoch, which this grant now
    /// has too: write again, with the new certificate.
    ///
    /// # Errors
    /// In every other case the grant is lost, and this fails as [`check`](Self::check) does. The
    /// cluster may not have ended the grant, so dropping it still releases it.
    pub async fn follow(&self, refused: Epoch) -> Result<(), Error> {
        self.superseded_at(refused);
        self.moved_above(refused).await
    }

    /// Sets how many nodes sign future certificates. See
    /// [`Acquire::signatures`](crate::Acquire::signatures).
    pub fn set_signatures(&self, nodes: u32) {
        self.shared().set_signatures(nodes);
    }

    /// Gets a fresh certificate, and returns it.
    ///
    /// # Errors
    /// After `EPOCH_SUPERSEDED` the grant is lost. For a lost grant this fails without a call.
    pub async fn certify(&self) -> Result<Arc<str>, Error> {
        let session = self.session();
        self.call(|grant| async move {
            refresh::certify(session.client(), session.shared(), &grant).await
        })
        .await
    }

    /// Gets a certificate that answers a guard's challenge: the certificate names the challenge as
    /// an additional audience. The cluster signs certificates only for a current grant, so this one
    /// proves that the grant was still held after the event that caused the challenge. It does not
    /// replace [`certificate`](Self::certificate).
    ///
    /// # Errors
    /// The same errors as [`certify`](Self::certify).
    pub async fn answer(&self, challenge: &str) -> Result<String, Error> {
        let session = self.session();
        let certify = |grant: Arc<SharedGrant>| {
            let mut request = grant.certify_request(session.id().to_string());
            request.audience.push(challenge.to_owned());
            session.client().certify(request)
        };
        Ok(self.call(certify).await?.certificate)
    }

    /// Releases the scope; the grant counts as lost in this process at once. Returns whether it was
    /// still held. May be called again after an error.
    ///
    /// # Errors
    /// If the grant was lost in another way, this fails without a call.
    pub async fn release(&self) -> Result<bool, Error> {
        self.check_not_lost_except(GrantLoss::Released)?;
        let session = self.session().shared();
        let key = self.shared().key();
        // Signal the loss first: work must stop before the cluster can grant the scope to another
        // session.
        session.registry().give_up(&key, GrantLoss::Released);
        give_back::release(self.session().client(), session, &key).await
    }

    /// Leaves the scope held until the session ends: dropping the last clone no longer releases it.
    /// Its [`lost_token`](Self::lost_token) still signals the loss.
    pub fn keep(self) {
        self.handle.kept.store(true, Ordering::Relaxed);
    }

    pub(crate) fn gateway_calls(&self) -> &GatewayCalls {
        &self.handle.gateway_calls
    }

    /// Marks the grant as lost because a resource has refused it permanently. The cluster has not
    /// confirmed its end, so dropping the grant still releases it.
    pub(crate) fn superseded(&self) {
        self.superseded_at(self.epoch());
    }

    fn superseded_at(&self, epoch: Epoch) {
        let scope = self.scope().clone();
        let mut registry = self.session().shared().registry();
        registry.give_up(&GrantKey { scope, epoch }, GrantLoss::Superseded);
    }

    /// The state of the current epoch.
    pub(super) fn shared(&self) -> Arc<SharedGrant> {
        match self.shared_step() {
            Some(step) => step.current(),
            None => Arc::clone(&self.handle.shared),
        }
    }

    pub(super) fn shared_step(&self) -> Option<&Arc<SharedStep>> {
        self.handle.step.get()
    }

    pub(super) fn set_step(&self, step: SharedStep) -> &Arc<SharedStep> {
        self.handle.step.get_or_init(|| Arc::new(step))
    }

    /// Runs a call under this grant's epoch, unless the grant is lost, and stops it if the session
    /// is lost. If the answer says that the epoch is superseded, the grant is marked as lost, or
    /// its step follows to the new epoch and repeats the call.
    pub(super) async fn call<T, F: Future<Output = Result<T, Error>>>(
        &self,
        call: impl Fn(Arc<SharedGrant>) -> F,
    ) -> Result<T, Error> {
        let session = self.session();
        loop {
            self.check()?;
            let grant = self.shared();
            let key = grant.key();
            let error = match session.until_lost(call(grant)).await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            session.shared().call_failed(&key, &error);
            if self.shared_step().is_none() || error.reason() != Some(Reason::EpochSuperseded) {
                return Err(error);
            }
            let is_unknown = error.outcome_unknown();
            let followed = self.moved_above(key.epoch).await;
            followed.map_err(|loss| loss.with_outcome_unknown(is_unknown))?;
            // Under the new epoch, the cluster would not recognise a repeat of an unanswered try.
            if is_unknown {
                let why = "a try got no answer before the step moved to a new epoch";
                return Err(Error::unavailable(None, why.to_owned()).with_outcome_unknown(true));
            }
        }
    }

    /// Fails if the grant is lost, unless the cause is `own`: the loss that the calling method
    /// itself brings about. The exception lets a release or a transfer be repeated.
    pub(super) fn check_not_lost_except(&self, own: GrantLoss) -> Result<(), Error> {
        match self.loss() {
            Some(loss) if loss != own => Err(Error::grant_lost(self.scope(), loss)),
            Some(_) | None => Ok(()),
        }
    }
}

impl Drop for GrantOwner {
    fn drop(&mut self) {
        let is_owned = self.session.shared().fate() == SessionFate::Owned;
        if self.kept.load(Ordering::Relaxed) || !is_owned {
            return;
        }
        let key = self.shared.key();
        let session = Arc::clone(self.session.shared());
        let needs_release = session.registry().handle_dropped(&key, self);
        // Skip the release if this handle's session is about to close, which frees the scope as
        // well.
        if needs_release && session.current_loss().is_none() && !self.session.closes_when_dropped()
        {
            let client = self.session.client().clone();
            let release = async move { give_back::release(&client, &session, &key).await };
            spawn_cleanup("a dropped grant was not released", release);
        }
    }
}

/// Parses a grant of `scope` to `session`.
pub(super) fn identity(
    session: SessionId,
    scope: &Scope,
    granted: &v1::Grant,
) -> Result<GrantIdentity, Error> {
    if granted.scope != scope.as_str() || granted.session_id != session.to_string() {
        return Err(malformed_grant(WireError::OtherGrant));
    }
    Ok(GrantIdentity {
        scope: scope.clone(),
        epoch: wire::epoch(granted.epoch).map_err(malformed_grant)?,
        incarnation: wire::parse(&granted.incarnation).map_err(malformed_grant)?,
        position: wire::position(granted.position).map_err(malformed_grant)?,
    })
}

/// Builds the error for a call that succeeded, and so took effect, but whose answer is unusable.
pub(super) fn malformed_grant(fault: WireError) -> Error {
    Error::malformed("a call for a grant", fault).with_outcome_unknown(true)
}
