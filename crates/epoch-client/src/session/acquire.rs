//! Acquiring scopes in a session.
//!
//! Invariant: the lease is checked again after the answer has arrived. If the process was paused
//! during the call, the answer could otherwise hand the user a grant that has already expired.

use std::time::Duration;

use epoch_core::Scope;
use epoch_proto::{duration, v1};

use super::grant::Grant;
use super::handle::Session;
use super::request_guard::RequestIdGuard;
use super::request_id::AcquireKey;
use crate::error::Error;
use crate::session_state::grant::GrantOptions;
use crate::wire::WireError;

impl Session {
    /// Acquires a scope if it is free.
    ///
    /// If the outcome is unknown, or the future is dropped, the next acquire of the same scope
    /// reuses the request id. It therefore returns the grant that the first one may have made.
    ///
    /// # Errors
    /// [`crate::ErrorKind::SessionLost`] once the session is lost, or `ATTEMPT_REPLACED` if a higher
    /// attempt of its task has ended it.
    pub async fn acquire(&self, scope: &Scope) -> Result<Grant, Error> {
        self.request(scope).send().await
    }

    /// Starts an acquire with options, such as how long to wait.
    pub fn request(&self, scope: &Scope) -> Acquire {
        Acquire::new(self.clone(), scope.clone())
    }

    /// Acquires 1 to 64 scopes, all or none, without waiting. The grants are in the order of
    /// `scopes`.
    ///
    /// After an unknown outcome, the next call with the same scopes reuses the request ids, as with
    /// [`Session::acquire`].
    pub async fn acquire_many(&self, scopes: &[Scope]) -> Result<Vec<Grant>, Error> {
        self.request_many(scopes).send().await
    }

    /// Starts an acquire of many scopes with options, which apply to each grant.
    pub fn request_many(&self, scopes: &[Scope]) -> Acquire<Vec<Scope>> {
        Acquire::new(self.clone(), scopes.to_vec())
    }
}

/// An acquire of one or many scopes that has not been sent yet. By default it does not wait; an
/// acquire of one scope can [`wait`](Acquire::wait). It acts in a [`Session`], or in the
/// [`NewSession`](crate::NewSession) of [`Client::hold`](crate::Client::hold).
#[derive(Debug, Clone)]
#[must_use = "nothing is acquired until it is sent"]
pub struct Acquire<Of = Scope, In = Session> {
    pub(super) session: In,
    pub(super) of: Of,
    pub(super) options: GrantOptions,
    pub(super) wait: Duration,
    pub(super) reissue: bool,
    pub(super) seen: Option<String>,
}

impl<Of, In> Acquire<Of, In> {
    pub(super) fn new(session: In, of: Of) -> Self {
        Self {
            session,
            of,
            options: GrantOptions::default(),
            wait: Duration::ZERO,
            reissue: false,
            seen: None,
        }
    }

    /// Sets a lock delay, up to 24 h: if this session expires while it holds the scope, nobody is
    /// granted the scope for that long. Use it for resources that cannot compare epochs.
    pub fn lock_delay(mut self, lock_delay: Duration) -> Self {
        self.options.lock_delay_ms = Some(duration::ceil_ms(lock_delay)).filter(|ms| *ms > 0);
        self
    }

    /// Text that others see with the grant, at most 1 KiB.
    pub fn metadata(mut self, metadata: impl Into<String>) -> Self {
        self.options.metadata = metadata.into();
        self
    }

    /// Restricts the certificate to these resources.
    pub fn audience(mut self, audience: &[String]) -> Self {
        self.options.audience = audience.to_vec();
        self
    }

    /// Sets how many nodes sign this grant's certificates, from 1 (the default) to the number of
    /// nodes. Each checks the grant against its own state first.
    pub fn signatures(mut self, nodes: u32) -> Self {
        self.options.signatures = nodes;
        self
    }
}

impl<In> Acquire<Scope, In> {
    /// Waits up to this long, at most 24 h, in the scope's first-come, first-served queue.
    pub fn wait(mut self, wait: Duration) -> Self {
        self.wait = wait;
        self
    }

    /// Presents the highest certificate of the scope that the caller has seen. If the cluster does
    /// not know that epoch, its disks were rolled back, and it alerts its operators.
    pub fn seen(mut self, certificate: impl Into<String>) -> Self {
        self.seen = Some(certificate.into());
        self
    }

    pub(super) fn key(&self) -> AcquireKey {
        AcquireKey {
            scopes: vec![self.of.clone()],
            many: false,
            options: self.options.clone(),
            reissue: self.reissue,
        }
    }
}

impl Acquire {
    /// If the session already holds the scope, ends that grant and takes the next epoch. This
    /// fences the session's own stale threads.
    pub fn reissue(mut self) -> Self {
        self.reissue = true;
        self
    }

    /// Sends the acquire.
    ///
    /// If the future is dropped during a wait, the wait is cancelled in the background, and a grant
    /// that was made anyway is released. Unknown outcomes are handled as in [`Session::acquire`];
    /// after an unknown outcome, the place in the queue is kept for 10 s.
    ///
    /// # Errors
    /// The same errors as [`Session::acquire`]. `WAIT_EXPIRED` if the scope did not become free in
    /// time.
    pub async fn send(self) -> Result<Grant, Error> {
        let granted = self.call().await;
        self.session.explain_replacement(granted).await
    }

    async fn call(&self) -> Result<Grant, Error> {
        let session = &self.session;
        session.check_not_lost()?;
        let wait_ms = duration::ceil_ms(self.wait);
        let key = self.key();
        let id = RequestIdGuard::take(session, &key, wait_ms > 0);
        let request = v1::AcquireRequest {
            scope: self.of.as_str().to_owned(),
            session_id: session.id().to_string(),
            request_id: id.first,
            wait: (wait_ms > 0).then(|| duration::from_ms(wait_ms)),
            reissue: self.reissue,
            lock_delay: self.options.lock_delay_ms.map(duration::from_ms),
            audience: self.options.audience.clone(),
            metadata: self.options.metadata.clone(),
            signatures: self.options.signatures,
            seen: self.seen.clone(),
        };
        let answer = session.until_lost(session.client().acquire(request)).await;
        let granted = id.settle(answer)?;
        session.check_not_lost()?;
        Grant::from_wire(session.clone(), &self.of, &self.options, granted)
    }
}

impl Acquire<Vec<Scope>> {
    /// Sends the acquire. The grants are in the order of the scopes.
    pub async fn send(self) -> Result<Vec<Grant>, Error> {
        let granted = self.call().await;
        self.session.explain_replacement(granted).await
    }

    async fn call(&self) -> Result<Vec<Grant>, Error> {
        let session = &self.session;
        session.check_not_lost()?;
        let key = AcquireKey {
            scopes: self.of.clone(),
            many: true,
            options: self.options.clone(),
            reissue: false,
        };
        let options = &key.options;
        let id = RequestIdGuard::take(session, &key, false);
        let request = v1::AcquireManyRequest {
            scopes: key.scope_names(),
            session_id: session.id().to_string(),
            request_id: id.first,
            lock_delay: options.lock_delay_ms.map(duration::from_ms),
            audience: options.audience.clone(),
            metadata: options.metadata.clone(),
            signatures: options.signatures,
        };
        let call = session.client().acquire_many(request);
        let answer = session.until_lost(call).await;
        let granted = id.settle(answer)?;
        session.check_not_lost()?;
        if granted.grants.len() != key.scopes.len() {
            let error = Error::malformed("AcquireMany", WireError::GrantCount);
            return Err(error.with_outcome_unknown(true));
        }
        let grants = key.scopes.iter().zip(granted.grants);
        grants
            .map(|(scope, granted)| Grant::from_wire(session.clone(), scope, options, granted))
            .collect()
    }
}
