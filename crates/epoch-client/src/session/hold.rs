//! Opening a session and acquiring a scope in one call.
//!
//! Invariant: if the answer to the Open call contains no grant, the client sends an ordinary
//! acquire with the same request id. The cluster may have made the grant but failed to sign it, and
//! would then refuse an acquire with a new id.

use std::time::Duration;

use epoch_core::{Holder, Scope, TaskAttempt};
use epoch_proto::{duration, v1};
use tokio::time::sleep;

use super::acquire::Acquire;
use super::grant::Grant;
use super::handle::Session;
use super::open::{OpenOptions, OpenedSession};
use super::request_id::FIRST_REQUEST_ID;
use crate::client::Client;
use crate::error::Error;
use crate::session_state::keepalive_handle::FirstKeepalive;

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
}

/// A session from [`Acquire::open`], together with either its grant or the acquire that will get
/// the grant.
#[derive(Debug)]
#[must_use = "dropping it closes the session"]
pub struct PendingGrant {
    acquire: Acquire,
    granted: Option<Grant>,
}

impl Client {
    /// Starts an acquire in a session of its own. If the scope is free, opening and acquiring take one
    /// round trip.
    ///
    /// To give the scope back, close [`Grant::session`]. Dropping the grant does that in the background.
    pub fn hold(
        &self,
        scope: &Scope,
        holder: &Holder,
        options: OpenOptions,
    ) -> Acquire<Scope, NewSession> {
        let session = NewSession {
            client: self.clone(),
            holder: holder.clone(),
            options,
            attempt: None,
        };
        Acquire::new(session, scope.clone())
    }
}

impl Acquire<Scope, NewSession> {
    /// Opens the session for one attempt of a task, as [`Client::open_attempt`] does.
    pub fn attempt(mut self, attempt: TaskAttempt) -> Self {
        self.session.attempt = Some(attempt);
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
    /// scope's queue. Use it if you need the session during the wait, so that you can close the
    /// session and await the close.
    pub async fn open(self) -> Result<PendingGrant, Error> {
        let first = v1::FirstAcquire {
            scope: self.of.as_str().to_owned(),
            request_id: FIRST_REQUEST_ID,
            audience: self.options.audience.clone(),
            lock_delay: self.options.lock_delay_ms.map(duration::from_ms),
            metadata: self.options.metadata.clone(),
            signatures: self.options.signatures,
            seen: self.seen.clone(),
            // This is set when the request is sent.
            first_sent_ms: 0,
        };
        let key = self.key();
        let NewSession {
            client,
            holder,
            options,
            attempt,
        } = self.session;
        let opening = Session::send_open(client, &holder, options, None, attempt, Some(first));
        let OpenedSession {
            session,
            grant,
            sent_ms,
        } = Box::pin(opening).await?;
        let request_id = session.request_ids().take(&key);
        let register = |grant| Grant::from_wire(session.clone(), &self.of, &self.options, grant);
        let granted = grant.map(register).transpose()?;
        let first_keepalive = if granted.is_some() {
            let due_ms = sent_ms + FIRST_KEEPALIVE_AFTER_MS;
            FirstKeepalive::WithDigest { due_ms }
        } else {
            session.request_ids().put_back(&key, request_id);
            FirstKeepalive::AtOnce
        };
        if let Err(error) = session.clone().start(first_keepalive).await {
            // A lapsed session is usually left to expire. Close this one, because it may hold the
            // scope, and no work has been done under it. The close continues if this future is
            // dropped.
            let client = session.client().clone();
            let ttl_ms = session.shared().lease().ttl_ms();
            let close = async move { session.close().await };
            let end = client.background_closes().spawn(ttl_ms, close);
            end.cancelled().await;
            return Err(error);
        }
        let acquire = Acquire {
            session,
            of: self.of,
            options: self.options,
            wait: self.wait,
            reissue: false,
            seen: self.seen,
        };
        Ok(PendingGrant { acquire, granted })
    }
}

impl PendingGrant {
    /// The session, which is already being renewed.
    #[must_use]
    pub fn session(&self) -> &Session {
        &self.acquire.session
    }

    /// Returns the grant, waiting for it if the acquire has a wait. Waiting counts as progress, so
    /// the session's stall limit starts to run only when the scope is granted.
    ///
    /// # Errors
    /// The same errors as [`Session::acquire`]. `WAIT_EXPIRED` if the scope did not become free in
    /// time.
    pub async fn granted(self) -> Result<Grant, Error> {
        let session = self.session().clone();
        if let Some(grant) = self.granted {
            session
                .explain_replacement(session.check_not_lost())
                .await?;
            return Ok(grant);
        }
        let mut acquiring = Box::pin(self.acquire.send());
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
