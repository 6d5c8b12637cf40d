//! Opening and resuming sessions.

use std::sync::Arc;
use std::time::Duration;

use epoch_core::{Holder, OpenId, SessionId, TaskAttempt, Thumbprint};
use epoch_proto::{duration, v1};
use uuid::Uuid;

use super::handle::{Session, SessionOrigin};
use super::keepalive_thread;
use crate::client::Client;
use crate::error::Error;
use crate::session_state::keepalive_handle::FirstKeepalive;
use crate::session_state::lease::LocalLease;
use crate::session_state::session::SharedSession;
use crate::wire::{self, WireError};

/// How a session is opened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenOptions {
    /// How long the session lives without an acknowledged keepalive: from 1 s to 24 h, in whole
    /// milliseconds.
    pub ttl: Duration,
    /// The stall limit, from 1 s to 24 h. The session is renewed only while [`Session::progress`]
    /// has been called within this time, and ends at most one TTL later. Without a limit it is
    /// renewed for as long as the process runs, even if its work is stuck.
    pub stall_limit: Option<Duration>,
    /// The thumbprint of the holder's own public key. The session's certificates contain this
    /// thumbprint, and a gateway demands proof that the caller has the private key. So a copied
    /// certificate is useless.
    pub holder_key: Option<Thumbprint>,
}

impl OpenOptions {
    /// Creates options for a session with this TTL and no stall limit.
    #[must_use]
    pub fn new(ttl: Duration) -> Self {
        Self {
            ttl,
            stall_limit: None,
            holder_key: None,
        }
    }

    /// Sets [`OpenOptions::stall_limit`].
    #[must_use]
    pub fn with_stall_limit(mut self, stall_limit: Duration) -> Self {
        self.stall_limit = Some(stall_limit);
        self
    }

    /// Sets [`OpenOptions::holder_key`].
    #[must_use]
    pub fn with_holder_key(mut self, holder_key: Thumbprint) -> Self {
        self.holder_key = Some(holder_key);
        self
    }
}

impl Client {
    /// Opens a session that keeps itself alive. `ttl` is from 1 s to 24 h. If the future is dropped
    /// or times out, a session that was opened anyway is closed in the background.
    ///
    /// # Errors
    /// Fails if opening took longer than the TTL, or if the client is [shut
    /// down](Client::shutdown).
    pub async fn open_session(&self, holder: &Holder, ttl: Duration) -> Result<Session, Error> {
        self.open_session_with(holder, OpenOptions::new(ttl)).await
    }

    /// Like [`Client::open_session`], with more options.
    pub async fn open_session_with(
        &self,
        holder: &Holder,
        options: OpenOptions,
    ) -> Result<Session, Error> {
        Session::open(self.clone(), holder, options, None, None).await
    }

    /// Opens a session under the caller's own open id, or takes over the live session with that id
    /// and its grants. This is for a worker that restarts; pass the same `options` as before. An
    /// acquire with [`Acquire::reissue`](crate::Acquire::reissue) then moves a scope that the
    /// session still holds to the next epoch, which fences the previous process.
    ///
    /// The open id is a secret: anyone who knows it can act in the session. Dropping the session
    /// does not close it, because the next process may have taken it over. Release its grants and
    /// let it expire.
    ///
    /// # Errors
    /// The same errors as [`Client::open_session`]. `REQUEST_ID_REUSED` if the live session with
    /// that id was opened with other parameters.
    pub async fn resume_session(
        &self,
        open_id: OpenId,
        holder: &Holder,
        options: OpenOptions,
    ) -> Result<Session, Error> {
        Session::open(self.clone(), holder, options, Some(open_id), None).await
    }

    /// Opens a session for one attempt of a task. The sessions of all lower attempts have ended when
    /// this returns, even if they were still renewed. One attempt may have several sessions.
    ///
    /// # Errors
    /// The same errors as [`Client::open_session`]. `ATTEMPT_REPLACED`, with
    /// [`Error::replaced_by`], if a higher attempt has begun.
    pub async fn open_attempt(
        &self,
        holder: &Holder,
        options: OpenOptions,
        attempt: TaskAttempt,
    ) -> Result<Session, Error> {
        Session::open(self.clone(), holder, options, None, Some(attempt)).await
    }

    /// Like [`Client::resume_session`], but for [one attempt of a task](Client::open_attempt). Each
    /// attempt needs an open id of its own.
    pub async fn resume_attempt(
        &self,
        open_id: OpenId,
        holder: &Holder,
        options: OpenOptions,
        attempt: TaskAttempt,
    ) -> Result<Session, Error> {
        Session::open(self.clone(), holder, options, Some(open_id), Some(attempt)).await
    }

    /// Creates the state of one more lease of a session. Nothing renews it yet.
    pub(super) fn new_lease(
        &self,
        id: SessionId,
        lease: LocalLease,
        has_stall_limit: bool,
    ) -> SharedSession {
        let key = self.sessions().new_key(id);
        let clock = self.transport().options.clock.clone();
        let keepalives = self.sessions().keepalives(|| keepalive_thread::start(self));
        SharedSession::new(key, lease, has_stall_limit, clock, keepalives)
    }
}

/// A session that the cluster has opened, and that nothing renews yet.
pub(super) struct OpenedSession {
    pub(super) session: Session,
    /// The grant, if the Open call included an acquire and its answer contained a grant.
    pub(super) grant: Option<v1::Grant>,
    /// When the Open was first sent, by the lease clock.
    pub(super) sent_ms: u64,
}

impl Session {
    async fn open(
        client: Client,
        holder: &Holder,
        options: OpenOptions,
        resumed: Option<OpenId>,
        attempt: Option<TaskAttempt>,
    ) -> Result<Self, Error> {
        let opened =
            Self::send_open(client, holder, options, resumed, attempt, false, None).await?;
        opened.session.start(FirstKeepalive::AtOnce).await
    }

    pub(super) async fn send_open(
        client: Client,
        holder: &Holder,
        options: OpenOptions,
        resumed: Option<OpenId>,
        attempt: Option<TaskAttempt>,
        forget_attempt: bool,
        acquire: Option<v1::FirstAcquire>,
    ) -> Result<OpenedSession, Error> {
        client.sessions().check_not_shut_down()?;
        let ttl_ms = whole_ms("TTL", options.ttl)?;
        let stall_limit = options.stall_limit;
        let stall_limit_ms = stall_limit.map(|limit| whole_ms("stall limit", limit));
        let mut request = v1::OpenRequest {
            holder: holder.as_str().to_owned(),
            ttl: Some(duration::from_ms(ttl_ms)),
            open_id: Some(resumed.map_or_else(Uuid::new_v4, |id| id.0).to_string()),
            stall_limit: stall_limit_ms.transpose()?.map(duration::from_ms),
            holder_key: options.holder_key.map(|key| key.to_string()),
            task: attempt.as_ref().map(|attempt| attempt.task.to_string()),
            attempt: attempt.as_ref().map(|attempt| attempt.number.get()),
            acquire,
            forget_attempt,
        };
        client.look_up_endpoints().await?;
        if let Some(acquire) = &mut request.acquire {
            acquire.first_sent_ms = epoch_os::clock::unix_ms();
        }
        // Count the lease from the first try, because that try may be the one that opens the
        // session.
        let sent_ms = client.transport().options.clock.now_ms();
        let opened = match resumed {
            None => open_or_undo(&client, request).await,
            Some(_) => client.open(request).await,
        };
        let opened = client.explain_replacement(attempt.as_ref(), opened).await?;
        let malformed = |fault: WireError| Error::malformed("Open", fault);
        let id = wire::parse(&opened.session_id).map_err(malformed)?;
        let granted_ms = opened.ttl.as_ref().and_then(duration::to_ms);
        let granted_ms = granted_ms.ok_or_else(|| malformed(WireError::NoTtl))?;
        let lease = LocalLease::new(sent_ms, granted_ms.min(ttl_ms));
        let shared = client.new_lease(id, lease, stall_limit.is_some());
        let origin = SessionOrigin {
            holder: holder.clone(),
            attempt,
            has_holder_key: options.holder_key.is_some(),
            is_resumed: resumed.is_some(),
        };
        Ok(OpenedSession {
            session: Self::new(client, Arc::new(shared), origin),
            grant: opened.grant,
            sent_ms,
        })
    }

    /// Begins to renew a session that was just opened or resumed.
    pub(super) async fn start(self, first: FirstKeepalive) -> Result<Self, Error> {
        self.shared().start_keepalives(first);
        // If the client has been shut down meanwhile, this fails, and dropping `self` closes the
        // session.
        self.client().sessions().insert(self.shared())?;
        self.explain_replacement(self.check_not_lost()).await?;
        Ok(self)
    }
}

/// Converts a duration to milliseconds, and checks only that the API can express it. The cluster
/// checks the bounds.
fn whole_ms(what: &str, time: Duration) -> Result<u64, Error> {
    u64::try_from(time.as_millis())
        .map_err(|_too_long| Error::usage(format!("the {what} is too long; give at most 24 h")))
}

/// Opens a session. If the future is dropped or the outcome is unknown, the session is closed in
/// the background, so that it does not linger for a TTL of up to a day.
async fn open_or_undo(client: &Client, request: v1::OpenRequest) -> Result<v1::Session, Error> {
    let mut undo = UndoOpen {
        client,
        request: Some(request.clone()),
    };
    let opened = client.open(request).await;
    if !opened.as_ref().is_err_and(Error::outcome_unknown) {
        undo.request = None;
    }
    opened
}

/// A drop guard. If `request` is still set when it is dropped, it closes the session that this
/// request may have opened.
struct UndoOpen<'a> {
    client: &'a Client,
    request: Option<v1::OpenRequest>,
}

impl Drop for UndoOpen<'_> {
    fn drop(&mut self) {
        if let Some(request) = self.request.take() {
            let client = self.client.clone();
            let ttl_ms = request.ttl.as_ref().and_then(duration::to_ms).unwrap_or(0);
            self.client.background_closes().spawn(ttl_ms, async move {
                // Repeat the Open to learn the session's id: the same open id gives the same
                // session. The request keeps its acquire, so that a late copy of the first Open
                // cannot make a grant.
                let session_id = client.open(request).await?.session_id;
                client.close(v1::CloseRequest { session_id }).await
            });
        }
    }
}
