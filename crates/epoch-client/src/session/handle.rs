//! The user's handle of a session.
//!
//! Invariant: only the user's values own the handle: sessions, grants and acquires. Background
//! tasks own the shared state alone. Otherwise a session that the user has dropped would be
//! renewed, and hold its scopes, for as long as the process runs.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use epoch_core::{AttemptNumber, Holder, SessionHash, SessionId, TaskAttempt};
use tokio_util::sync::CancellationToken;

use super::request_id::RequestIds;
use super::{give_back, holdings};
use crate::client::Client;
use crate::error::Error;
use crate::loss::Loss;
use crate::session_state::holding::{Holding, Waiting};
use crate::session_state::session::{SessionFate, SharedSession};

/// A session that keeps itself alive in the background.
///
/// One thread sends the keepalives of all sessions of a [`Client`], so they continue even while the
/// caller blocks its own threads. To end a session whose work is stuck, set a stall limit in
/// [`OpenOptions`](crate::OpenOptions). [`Session::loss`] reads the clock, so it is correct
/// immediately after a suspend; [`Session::lost`] wakes its waiters within 250 ms.
///
/// The session lives as long as any clone of it or any of its grants. Dropping the last one closes
/// it in the background, best effort; prefer [`Session::close`]. A session from
/// [`Client::resume_session`] is left to expire instead, and so is that of a grant that was
/// [detached](crate::Grant::detach) or [resumed](Client::resume_step).
#[derive(Debug, Clone)]
pub struct Session {
    handle: Arc<SessionHandle>,
}

#[derive(Debug)]
struct SessionHandle {
    client: Client,
    shared: Arc<SharedSession>,
    request_ids: RequestIds,
    origin: SessionOrigin,
}

/// How a session was opened.
#[derive(Debug)]
pub(super) struct SessionOrigin {
    pub(super) holder: Holder,
    pub(super) attempt: Option<TaskAttempt>,
    pub(super) has_holder_key: bool,
    /// Whether another process may have used the session, or may be using it. If so, dropping the
    /// handle does not close it.
    pub(super) is_resumed: bool,
}

impl Session {
    pub(super) fn new(client: Client, shared: Arc<SharedSession>, origin: SessionOrigin) -> Self {
        let handle = Arc::new(SessionHandle {
            client,
            shared,
            request_ids: RequestIds::new(origin.is_resumed),
            origin,
        });
        Self { handle }
    }

    /// The session's id: a bearer secret.
    #[must_use]
    pub fn id(&self) -> SessionId {
        self.shared().id()
    }

    /// The session's public name. Others see it instead of the id, and a transfer is addressed to
    /// it.
    #[must_use]
    pub fn hash(&self) -> SessionHash {
        self.id().hash()
    }

    /// The name of the worker that opened the session.
    #[must_use]
    pub fn holder(&self) -> &Holder {
        &self.handle.origin.holder
    }

    /// The attempt that the session was [opened for](Client::open_attempt).
    #[must_use]
    pub fn attempt(&self) -> Option<&TaskAttempt> {
        self.handle.origin.attempt.as_ref()
    }

    /// Asks the cluster whether a later attempt has replaced this session's attempt, and returns
    /// its number. It also works after the session is lost or closed. For a session without a task
    /// it makes no call.
    pub async fn replaced_by(&self) -> Result<Option<AttemptNumber>, Error> {
        match self.attempt() {
            Some(attempt) => self.client().replaced_by(attempt).await,
            None => Ok(None),
        }
    }

    /// The session's TTL.
    #[must_use]
    pub fn ttl(&self) -> Duration {
        Duration::from_millis(self.shared().lease().ttl_ms())
    }

    /// Returns how long the session lasts if no further keepalive is acknowledged. The session
    /// cannot expire sooner. Returns zero once it is lost. Reads the clock, like [`Session::loss`].
    #[must_use]
    pub fn left(&self) -> Duration {
        let shared = &self.handle.shared;
        match self.loss() {
            Some(_) => Duration::ZERO,
            None => Duration::from_millis(shared.lease().left_ms(shared.clock.now_ms())),
        }
    }

    /// Waits until the session is lost or closed. From then on another session may hold its scopes.
    pub async fn lost(&self) {
        // Check `loss` first: it reads the clock, and may see a lapse before the keepalive task
        // does.
        if self.loss().is_none() {
            self.shared().lost.cancelled().await;
        }
    }

    /// A token that is cancelled when the session is lost or closed. Give it to work that must stop
    /// then.
    #[must_use]
    pub fn lost_token(&self) -> CancellationToken {
        self.shared().lost.clone()
    }

    /// Why the session is lost, or `None`. Reads the clock, so it is correct immediately after the
    /// process resumes from a stop.
    #[must_use]
    pub fn loss(&self) -> Option<Loss> {
        self.shared().current_loss()
    }

    /// Reports that the work is advancing. With a stall limit, call this at least once within that
    /// limit. Otherwise the session is not renewed, and ends as [`Loss::Stalled`] unless a later
    /// call comes before its TTL runs out. Without a stall limit this does nothing.
    pub fn progress(&self) {
        self.shared().report_progress();
    }

    /// Whether the cluster refused the last keepalive because [`Session::progress`] was not called
    /// within the stall limit.
    #[must_use]
    pub fn is_stalled(&self) -> bool {
        self.shared().is_stalled()
    }

    /// Returns the session's grants that have no [`Grant`](crate::Grant) handle in this process, as
    /// of the last keepalive. A grant has no handle if it was transferred to this session, if its
    /// acquire was dropped, or if the answer to its acquire was lost. [`Session::adopt`] takes such
    /// a grant over.
    #[must_use]
    pub fn unclaimed(&self) -> Vec<Holding> {
        self.shared().registry().unclaimed()
    }

    /// Waits until [`Session::unclaimed`] is not empty, and returns it. The next keepalive finds
    /// new grants, so that takes up to a quarter of the TTL.
    ///
    /// The result may include the grant of an acquire that is still in flight here. A grant
    /// transferred to a session that was not waiting for it has no request id. Grants that are not
    /// adopted are returned again at once.
    ///
    /// # Errors
    /// [`crate::ErrorKind::SessionLost`] once the session is lost.
    pub async fn until_unclaimed(&self) -> Result<Vec<Holding>, Error> {
        let found = self.shared().registry().unclaimed_signal();
        let looking = async {
            loop {
                // Subscribe first, so that a grant found in between is not missed.
                let notified = found.notified();
                let unclaimed = self.unclaimed();
                if !unclaimed.is_empty() {
                    return Ok(unclaimed);
                }
                notified.await;
            }
        };
        self.until_lost(looking).await
    }

    /// The session's grants, read from the cluster. Each page is read at its own time, but a grant
    /// that is held throughout is included.
    ///
    /// # Errors
    /// [`crate::ErrorKind::SessionLost`] once the session is lost.
    pub async fn grants(&self) -> Result<Vec<Holding>, Error> {
        self.check_not_lost()?;
        self.until_lost(holdings::list_grants(self.client(), self.id()))
            .await
    }

    /// Returns the session's waits by request id, each with its place in the scope's queue. Waits
    /// are listed after grants, so this costs one page for every 1,000 grants.
    ///
    /// # Errors
    /// [`crate::ErrorKind::SessionLost`] once the session is lost.
    pub async fn waits(&self) -> Result<Vec<Waiting>, Error> {
        self.check_not_lost()?;
        self.until_lost(holdings::list_waits(self.client(), self.id()))
            .await
    }

    /// Closes the session. Its grants count as lost in this process at once, and are free in the
    /// cluster when this returns. Returns whether the cluster still had the session.
    ///
    /// # Errors
    /// After an error, the session still counts as lost in this process, and expires in the
    /// cluster. After [`Session::leave_to_expire`], this fails without a call.
    pub async fn close(&self) -> Result<bool, Error> {
        if self.shared().fate() == SessionFate::LeftToExpire {
            return Err(Error::session_lost(self.loss().unwrap_or(Loss::Closed)));
        }
        give_back::close(self.client(), self.shared()).await
    }

    /// Stops or resumes the keepalives. It is for `epochctl run`, which renews on behalf of another
    /// process.
    #[doc(hidden)]
    pub fn withhold_keepalives(&self, is_withheld: bool) {
        let flag = &self.shared().withholds_keepalives;
        flag.store(is_withheld, Ordering::Relaxed);
    }

    /// Stops renewing the session, and never closes it. It counts as [closed](Loss::Closed) in this
    /// process at once, but keeps its scopes in the cluster until it expires. So their
    /// [lock delays](crate::Acquire::lock_delay) apply, which a close would skip.
    ///
    /// Other steps that have [resumed](Client::resume_step) its grant are not affected.
    pub fn leave_to_expire(&self) {
        self.shared().set_fate(SessionFate::LeftToExpire);
        self.shared().lose(Loss::Closed);
    }

    pub(super) fn has_holder_key(&self) -> bool {
        self.handle.origin.has_holder_key
    }

    pub(super) fn shared(&self) -> &Arc<SharedSession> {
        &self.handle.shared
    }

    pub(super) fn client(&self) -> &Client {
        &self.handle.client
    }

    pub(super) fn request_ids(&self) -> &RequestIds {
        &self.handle.request_ids
    }

    /// Whether dropping this clone closes the session.
    pub(super) fn closes_when_dropped(&self) -> bool {
        self.handle.closes_on_drop() && Arc::strong_count(&self.handle) == 1
    }

    /// Returns the result of `call`, or fails if the session is lost first.
    pub(super) async fn until_lost<T>(
        &self,
        call: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        tokio::select! {
            biased;
            () = self.lost() => Err(Error::session_lost(self.loss().unwrap_or(Loss::Closed))),
            result = call => result,
        }
    }

    pub(super) async fn explain_replacement<T>(
        &self,
        result: Result<T, Error>,
    ) -> Result<T, Error> {
        self.client()
            .explain_replacement(self.attempt(), result)
            .await
    }

    pub(super) fn check_not_lost(&self) -> Result<(), Error> {
        self.loss()
            .map_or(Ok(()), |loss| Err(Error::session_lost(loss)))
    }
}

impl SessionHandle {
    fn closes_on_drop(&self) -> bool {
        !self.origin.is_resumed && self.shared.fate() == SessionFate::Owned
    }
}

impl Drop for SessionHandle {
    fn drop(&mut self) {
        self.client.sessions().remove(self.shared.key);
        let owes_keepalive =
            self.shared.fate() == SessionFate::Resumed && self.shared.current_loss().is_none();
        self.shared.lose(Loss::Closed);
        let client = self.client.clone();
        let shared = Arc::clone(&self.shared);
        let ttl_ms = self.shared.lease().ttl_ms();
        if owes_keepalive {
            self.client.background_closes().spawn(ttl_ms, async move {
                give_back::renew_last(&client, &shared).await;
                Ok(())
            });
        } else if self.closes_on_drop() && self.shared.needs_close() {
            let close = async move { give_back::close(&client, &shared).await };
            self.client.background_closes().spawn(ttl_ms, close);
        }
    }
}
