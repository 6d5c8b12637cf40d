//! Opening a session and acquiring a scope in one call.
//!
//! Invariant: an Open that brings no grant is followed by an ordinary acquire with the same request id.
//! The cluster may have made the grant without signing it, and a new id would then be refused.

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

/// The delay of the first keepalive, so that a job that ends within this time needs none. A revoke
/// during the delay is noticed when it ends.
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

/// A session from [`Acquire::open`], with its grant or the acquire that still has to get it.
#[derive(Debug)]
#[must_use = "dropping it closes the session"]
pub struct PendingGrant {
    acquire: Acquire,
    granted: Option<Grant>,
}

impl Client {
    /// Starts an acquire in a session of its own. If the scope is free, opening and acquiring take one
    /// round trip. A cluster below format 4 takes two.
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

    /// The first half of [`send`](Self::send), which never waits in a queue. Use it to have the session
    /// during a wait, so that you can close it and await that.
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
            // Close this session, although a lapsed one is usually left to expire: it may hold the
            // scope, and nobody has worked under it. The close continues if this future is dropped.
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

    /// Returns the grant, after a wait if the acquire has one. Waiting counts as progress, so a stall
    /// limit runs from the grant.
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
