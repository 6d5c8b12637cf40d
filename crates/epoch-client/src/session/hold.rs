//! Acquiring in a session of its own: opening it and acquiring in one call, and queueing again if
//! the session lapses during the wait.
//!
//! Invariant: if the answer to the Open call contains no grant, the client sends an ordinary
//! acquire with the same request id. The cluster may have made the grant but failed to sign it, and
//! would then refuse an acquire with a new id.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use epoch_core::{Holder, Reason, Scope, ScopeSet, SessionId, TaskAttempt};
use epoch_proto::{duration, v1};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::acquire::Acquire;
use super::grant::Grant;
use super::handle::Session;
use super::open::{OpenOptions, OpenedSession};
use super::request_id::FIRST_REQUEST_ID;
use super::wanted::{Waitable, Wanted};
use crate::client::Client;
use crate::error::{Error, ErrorKind};
use crate::loss::Loss;
use crate::session_state::keepalive_handle::FirstKeepalive;
use crate::transport::retry::RESTART_PAUSE;

/// How long the first keepalive is delayed, so that a job that ends within this time sends no
/// keepalive. If the grant is revoked during the delay, the client notices that at the end of the
/// delay.
const FIRST_KEEPALIVE_AFTER_MS: u64 = 50;
/// How often a session reports progress while it waits for its scope. A stall limit is at least 1 s.
const PROGRESS_EVERY: Duration = Duration::from_millis(250);

/// The session that an acquire from [`Client::hold`] opens.
#[derive(Debug, Clone)]
pub struct NewSession {
    client: Client,
    holder: Holder,
    options: OpenOptions,
    attempt: Option<TaskAttempt>,
    forgets_attempt: bool,
    before_acquire: Option<BeforeAcquire>,
}

#[derive(Clone)]
struct BeforeAcquire(Arc<dyn Fn(SessionId) -> Result<(), String> + Send + Sync>);

impl fmt::Debug for BeforeAcquire {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BeforeAcquire")
    }
}

/// A session from [`Acquire::open`], together with either its grant or the acquire that will get
/// the grant.
#[derive(Debug)]
#[must_use = "dropping it closes the session"]
pub struct PendingGrant {
    acquire: Acquire<Wanted, NewSession>,
    /// When the wait ends, by the lease clock, which also counts a suspend.
    wait_end_ms: u64,
    session: Session,
    granted: Option<Grant>,
}

/// A session from [`Client::hold_many`], together with the acquire that will get its grants.
#[derive(Debug)]
#[must_use = "dropping it closes the session"]
pub struct PendingGrants(Acquire<Vec<Scope>>);

impl Client {
    /// Starts an acquire in a session of its own. If the scope is free, opening and acquiring take one
    /// round trip.
    ///
    /// If the session lapses during a [wait](Acquire::wait), as after a pause past its TTL, the
    /// acquire queues again in a new session for the rest of the wait. A wait without a limit also
    /// outlasts an outage of the cluster, unless this client has never reached the cluster.
    ///
    /// To give the scope back, close [`Grant::session`]. Dropping the grant does that in the background.
    pub fn hold(
        &self,
        scope: &Scope,
        holder: &Holder,
        options: OpenOptions,
    ) -> Acquire<Scope, NewSession> {
        Acquire::new(self.new_session(holder, options), scope.clone())
    }

    /// Like [`Client::hold`], but acquires any one scope of a set. [`Grant::scope`] says which.
    pub fn hold_any(
        &self,
        set: &ScopeSet,
        holder: &Holder,
        options: OpenOptions,
    ) -> Acquire<ScopeSet, NewSession> {
        Acquire::new(self.new_session(holder, options), set.clone())
    }

    /// Starts an acquire of 1 to 64 scopes, all or none, in a session of its own. It cannot wait.
    pub fn hold_many(
        &self,
        scopes: &[Scope],
        holder: &Holder,
        options: OpenOptions,
    ) -> Acquire<Vec<Scope>, NewSession> {
        Acquire::new(self.new_session(holder, options), scopes.to_vec())
    }

    fn new_session(&self, holder: &Holder, options: OpenOptions) -> NewSession {
        NewSession {
            client: self.clone(),
            holder: holder.clone(),
            options,
            attempt: None,
            before_acquire: None,
            forgets_attempt: false,
        }
    }
}

impl NewSession {
    async fn open(&self, first: Option<v1::FirstAcquire>) -> Result<OpenedSession, Error> {
        let client = self.client.clone();
        let options = self.options.clone();
        let attempt = self.attempt.clone();
        Box::pin(Session::send_open(
            client,
            &self.holder,
            options,
            None,
            attempt,
            self.forgets_attempt,
            first,
        ))
        .await
    }

    fn now_ms(&self) -> u64 {
        self.client.transport().options.clock.now_ms()
    }
}

impl<Of> Acquire<Of, NewSession> {
    /// Opens the session for one attempt of a task, as [`Client::open_attempt`] does.
    pub fn attempt(mut self, attempt: TaskAttempt) -> Self {
        self.session.attempt = Some(attempt);
        self
    }

    /// If `forgets` is true, the cluster forgets the [attempt](Self::attempt) with its last session,
    /// so that its task does not count against the limit on retried tasks. Nothing then refuses a
    /// lower attempt that comes later: the caller must find out by itself that it is stale.
    pub fn forget_attempt(mut self, forgets: bool) -> Self {
        self.session.forgets_attempt = forgets;
        self
    }
}

impl<Of: Waitable> Acquire<Of, NewSession> {
    /// Calls `record` for each session, before that session asks for the scope. It costs a round trip.
    /// It is for `epochctl run`, whose session another process closes after a crash.
    #[doc(hidden)]
    pub fn before_acquire(
        mut self,
        record: impl Fn(SessionId) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        self.session.before_acquire = Some(BeforeAcquire(Arc::new(record)));
        self
    }

    /// Opens the session, and acquires the scope. After an error, or if the future is dropped, the
    /// session is [closed in the background](Client::finish_closes).
    ///
    /// # Errors
    /// The same errors as [`Client::open_attempt`] and [`Session::acquire`]. `WAIT_EXPIRED` if the
    /// scope did not become free in time.
    pub async fn send(self) -> Result<Grant, Error> {
        self.open().await?.granted().await
    }

    /// Does the first half of [`send`](Self::send): it opens the session, but never waits in the
    /// scope's queue. Use it if you need the session after the wait has failed or was dropped, so
    /// that you can close the session and await the close.
    pub async fn open(self) -> Result<PendingGrant, Error> {
        let acquire = self.into_wanted();
        let wait_ms = duration::ceil_ms(acquire.wait);
        let wait_end_ms = acquire.session.now_ms().saturating_add(wait_ms);
        let (session, granted) = Box::pin(acquire.open_session(wait_end_ms)).await?;
        Ok(PendingGrant {
            acquire,
            wait_end_ms,
            session,
            granted,
        })
    }
}

impl Acquire<Wanted, NewSession> {
    /// Opens a session, and opens another for as long as the wait outlasts the failure.
    async fn open_session(&self, wait_end_ms: u64) -> Result<(Session, Option<Grant>), Error> {
        loop {
            match self.open_once().await {
                Err(error) if self.queues_again(&error) => self.check_time_left(wait_end_ms)?,
                Err(error) if self.is_unlimited() && self.session.client.is_outage(&error) => {
                    tracing::debug!(%error, "the cluster is unavailable; the wait goes on");
                }
                opened => return opened,
            }
            sleep(RESTART_PAUSE).await;
        }
    }

    async fn open_once(&self) -> Result<(Session, Option<Grant>), Error> {
        let (scope, any_of) = self.of.to_wire();
        let first = v1::FirstAcquire {
            scope,
            any_of,
            request_id: FIRST_REQUEST_ID,
            audience: self.options.audience.clone(),
            lock_delay: self.options.lock_delay_ms.map(duration::from_ms),
            metadata: self.options.metadata.clone(),
            signatures: self.options.signatures,
            seen: self.seen.clone(),
            // This is set when the request is sent.
            first_sent_ms: 0,
        };
        let before_acquire = self.session.before_acquire.as_ref();
        let first = before_acquire.is_none().then_some(first);
        let OpenedSession {
            session,
            grant,
            sent_ms,
        } = self.session.open(first).await?;
        if let Some(BeforeAcquire(record)) = before_acquire {
            record(session.id()).map_err(Error::usage)?;
        }
        let key = self.key();
        let request_id = session.request_ids().take(&key);
        let register = |grant| {
            let scope = self.of.scope_of(&grant)?;
            Grant::from_wire(session.clone(), &scope, &self.options, grant)
        };
        let granted = grant.map(register).transpose()?;
        let first_keepalive = if granted.is_some() {
            let due_ms = sent_ms + FIRST_KEEPALIVE_AFTER_MS;
            FirstKeepalive::WithDigest { due_ms }
        } else {
            session.request_ids().put_back(&key, request_id);
            FirstKeepalive::AtOnce
        };
        if let Err(error) = session.clone().start(first_keepalive).await {
            close_unused(session).cancelled().await;
            return Err(error);
        }
        Ok((session, granted))
    }

    /// Whether this is a wait, and `error` means that its session has lapsed or expired. A replaced
    /// attempt, a denial and a close have other errors.
    fn queues_again(&self, error: &Error) -> bool {
        let has_lapsed = matches!(
            error.kind(),
            ErrorKind::SessionLost(Loss::Lapsed | Loss::Expired | Loss::Stalled)
                | ErrorKind::Refused(Reason::SessionExpired)
        );
        has_lapsed && !self.wait.is_zero()
    }

    fn check_time_left(&self, wait_end_ms: u64) -> Result<(), Error> {
        if self.session.now_ms() < wait_end_ms {
            return Ok(());
        }
        let message = format!("the wait for {} has timed out", self.of);
        Err(Error::refused(Reason::WaitExpired, message))
    }
}

/// Closes a session in the background, and returns a token for the end of that. A lapsed session is
/// usually left to expire, but this one may hold the scope, and no work has been done under it.
fn close_unused(session: Session) -> CancellationToken {
    let client = session.client().clone();
    let ttl_ms = session.shared().lease().ttl_ms();
    let close = async move { session.close().await };
    client.background_closes().spawn(ttl_ms, close)
}

impl PendingGrant {
    /// The acquire's latest session. [`granted`](Self::granted) replaces a session that lapses.
    #[must_use]
    pub fn session(&self) -> &Session {
        &self.session
    }

    /// Returns the grant, waiting for it if the acquire has a wait. Waiting counts as progress, so
    /// the session's stall limit starts to run only when the scope is granted. Call this once.
    ///
    /// After an error, or if the future is dropped, close the [`session`](Self::session). If that
    /// is lost, its successor may be closing in the background: await [`Client::finish_closes`].
    ///
    /// # Errors
    /// The same errors as [`Client::open_attempt`] and [`Session::acquire`]. `WAIT_EXPIRED` if the
    /// scope did not become free in time.
    pub async fn granted(&mut self) -> Result<Grant, Error> {
        loop {
            match self.granted_in_this_session().await {
                Err(error) if self.acquire.queues_again(&error) => {
                    tracing::debug!(%error, "the session has ended during its wait");
                }
                // The cluster gives a wait up after 10 s without its call, though the session lives.
                Err(error) if !self.acquire.wait.is_zero() && self.acquire.was_given_up(&error) => {
                    if let Err(timed_out) = self.acquire.check_time_left(self.wait_end_ms) {
                        let has_run_out = error.reason() == Some(Reason::WaitExpired);
                        return Err(if has_run_out { error } else { timed_out });
                    }
                    sleep(RESTART_PAUSE).await;
                    continue;
                }
                granted => return granted,
            }
            close_unused(self.session.clone());
            sleep(RESTART_PAUSE).await;
            self.acquire.check_time_left(self.wait_end_ms)?;
            let opening = Box::pin(self.acquire.open_session(self.wait_end_ms));
            (self.session, self.granted) = opening.await?;
        }
    }

    async fn granted_in_this_session(&mut self) -> Result<Grant, Error> {
        let session = &self.session;
        if let Some(grant) = self.granted.take() {
            session
                .explain_replacement(session.check_not_lost())
                .await?;
            return Ok(grant);
        }
        let mut acquire = self.acquire.in_session(session.clone());
        if !acquire.wait.is_zero() && !acquire.is_unlimited() {
            let left_ms = self
                .wait_end_ms
                .saturating_sub(self.acquire.session.now_ms());
            acquire.wait = Duration::from_millis(left_ms.max(1));
        }
        let mut acquiring = Box::pin(acquire.granted());
        let has_stall_limit = session.shared().progress_mark().is_some();
        loop {
            let answer = tokio::select! {
                answer = &mut acquiring => Some(answer),
                () = sleep(PROGRESS_EVERY), if has_stall_limit => None,
            };
            session.progress();
            if let Some(answer) = answer {
                return answer;
            }
        }
    }
}

impl Acquire<Vec<Scope>, NewSession> {
    /// Opens the session, and acquires the scopes. The grants are in the order of the scopes. After
    /// an error, or if the future is dropped, the session is
    /// [closed in the background](Client::finish_closes).
    ///
    /// # Errors
    /// The same errors as [`Client::open_attempt`] and [`Session::acquire_many`].
    pub async fn send(self) -> Result<Vec<Grant>, Error> {
        self.open().await?.granted().await
    }

    /// Does the first half of [`send`](Self::send): it only opens the session.
    pub async fn open(self) -> Result<PendingGrants, Error> {
        let opened = self.session.open(None).await?;
        let session = opened.session.start(FirstKeepalive::AtOnce).await?;
        Ok(PendingGrants(self.in_session(session)))
    }
}

impl PendingGrants {
    /// The session, which is already being renewed.
    #[must_use]
    pub fn session(&self) -> &Session {
        &self.0.session
    }

    /// Acquires the scopes, as [`Session::acquire_many`] does.
    pub async fn granted(&mut self) -> Result<Vec<Grant>, Error> {
        Box::pin(self.0.clone().send()).await
    }
}
