//! Acquiring scopes in a session.
//!
//! Invariant: the lease is checked again after the answer has arrived. If the process was paused
//! during the call, the answer could otherwise hand the user a grant that has already expired.

use std::time::Duration;

use epoch_core::{Reason, Scope, ScopeSet};
use epoch_proto::{duration, v1};

use super::grant::Grant;
use super::handle::Session;
use super::request_guard::RequestIdGuard;
use super::request_id::AcquireKey;
use super::wanted::{Waitable, Wanted};
use crate::error::Error;
use crate::session_state::grant::GrantOptions;
use crate::transport::retry::RESTART_PAUSE;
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

    /// Starts an acquire of any one scope of a set. [`Grant::scope`] says which it is. A scope that
    /// this session already holds counts as taken, so each such acquire gets another one.
    pub fn request_any(&self, set: &ScopeSet) -> Acquire<ScopeSet> {
        Acquire::new(self.clone(), set.clone())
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

/// An acquire that has not been sent yet: of one scope, of any one of a set, or of many. By default
/// it does not wait; the first two can [`wait`](Acquire::wait). It acts in a [`Session`], or in the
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

    /// The same acquire in another session.
    pub(super) fn in_session(&self, session: Session) -> Acquire<Of>
    where
        Of: Clone,
    {
        Acquire {
            session,
            of: self.of.clone(),
            options: self.options.clone(),
            wait: self.wait,
            reissue: self.reissue,
            seen: self.seen.clone(),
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

impl<Of: Waitable, In> Acquire<Of, In> {
    /// Waits in a first-come, first-served queue: up to this long, at most 24 h, or without a limit
    /// if this is [`Duration::MAX`]. A freed scope goes to the longest wait that wants it, whether
    /// for that one scope or for a set.
    pub fn wait(mut self, wait: Duration) -> Self {
        self.wait = wait;
        self
    }

    pub(super) fn into_wanted(self) -> Acquire<Wanted, In> {
        Acquire {
            session: self.session,
            of: self.of.wanted(),
            options: self.options,
            wait: self.wait,
            reissue: self.reissue,
            seen: self.seen,
        }
    }
}

impl<In> Acquire<Scope, In> {
    /// Presents the highest certificate of the scope that the caller has seen. If the cluster does
    /// not know that epoch, its disks were rolled back, and it alerts its operators.
    pub fn seen(mut self, certificate: impl Into<String>) -> Self {
        self.seen = Some(certificate.into());
        self
    }
}

impl<In> Acquire<Wanted, In> {
    pub(super) fn is_unlimited(&self) -> bool {
        self.wait == Duration::MAX
    }

    /// Whether the cluster has ended the wait, or the grant that it got, while this client was cut
    /// off. A superseded reissue does not count: the session's next process may have the scope.
    pub(super) fn was_given_up(&self, error: &Error) -> bool {
        match error.reason() {
            Some(Reason::WaitExpired) => true,
            Some(Reason::EpochSuperseded) => !self.reissue,
            _ => false,
        }
    }

    pub(super) fn key(&self) -> AcquireKey {
        let (scopes, any_of) = match &self.of {
            Wanted::Scope(scope) => (vec![scope.clone()], None),
            Wanted::AnyOf(set) => (Vec::new(), Some(set.digest())),
        };
        AcquireKey {
            scopes,
            any_of,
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
}

impl<Of: Waitable> Acquire<Of> {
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
        self.into_wanted().granted().await
    }
}

impl Acquire<Wanted> {
    pub(super) async fn granted(&self) -> Result<Grant, Error> {
        loop {
            let granted = self.call().await;
            match self.session.explain_replacement(granted).await {
                Err(error) if self.is_unlimited() && self.was_given_up(&error) => {
                    tokio::time::sleep(RESTART_PAUSE).await;
                }
                granted => return granted,
            }
        }
    }

    async fn call(&self) -> Result<Grant, Error> {
        let session = &self.session;
        session.check_not_lost()?;
        let wait_ms = duration::ceil_ms(self.wait);
        let key = self.key();
        let id = RequestIdGuard::take(session, &key, wait_ms > 0);
        let (scope, any_of) = self.of.to_wire();
        let request = v1::AcquireRequest {
            scope,
            any_of,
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
        let client = session.client();
        let call = async {
            match self.is_unlimited() {
                true => Box::pin(client.acquire_without_limit(request)).await,
                false => client.acquire(request).await,
            }
        };
        let granted = id.settle(session.until_lost(call).await)?;
        session.check_not_lost()?;
        let scope = self.of.scope_of(&granted)?;
        Grant::from_wire(session.clone(), &scope, &self.options, granted)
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
            any_of: None,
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
