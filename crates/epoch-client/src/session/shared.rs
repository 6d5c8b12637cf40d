//! A session's state, shared by its handles and the keepalive task.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock};

use epoch_core::{Reason, SessionId};
use epoch_proto::v1;
use tokio_util::sync::CancellationToken;

use super::keepalive::KeepaliveHandle;
use super::lease::LocalLease;
use super::registry::{GrantKey, GrantRegistry};
use crate::client::Client;
use crate::clock::Clock;
use crate::error::Error;
use crate::loss::{GrantLoss, Loss};
use crate::sync::lock;

#[derive(Debug)]
pub(super) struct SharedSession {
    pub(super) id: SessionId,
    pub(super) clock: Clock,
    pub(super) lost: CancellationToken,
    pub(super) keepalives: KeepaliveHandle,
    lease: Mutex<LocalLease>,
    loss: OnceLock<Loss>,
    closed_in_cluster: AtomicBool,
    registry: Mutex<GrantRegistry>,
    /// The progress mark, if the session has a stall limit.
    progress: Option<AtomicU64>,
    /// Whether the last keepalive was refused as stalled.
    stalled: AtomicBool,
}

impl SharedSession {
    /// Runs `call` until the session is lost. The loss wins a tie, so no late reply changes why a
    /// grant was lost.
    pub(super) async fn unless_lost<T>(&self, call: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.lost.cancelled() => None,
            result = call => Some(result),
        }
    }

    pub(super) fn new(
        client: &Client,
        id: SessionId,
        lease: LocalLease,
        has_stall_limit: bool,
    ) -> Self {
        Self {
            id,
            clock: client.transport().options.clock.clone(),
            lost: CancellationToken::new(),
            keepalives: client.sessions().keepalives(client),
            lease: Mutex::new(lease),
            loss: OnceLock::new(),
            closed_in_cluster: AtomicBool::new(false),
            registry: Mutex::default(),
            progress: has_stall_limit.then(AtomicU64::default),
            stalled: AtomicBool::new(false),
        }
    }

    pub(super) fn lease(&self) -> LocalLease {
        *lock(&self.lease)
    }

    pub(super) fn registry(&self) -> MutexGuard<'_, GrantRegistry> {
        lock(&self.registry)
    }

    pub(super) fn report_progress(&self) {
        if let Some(progress) = &self.progress {
            // `SeqCst` here and in `refused_as_stalled`: at least one of the two sees the other's
            // write.
            progress.fetch_add(1, Ordering::SeqCst);
            if self.stalled.swap(false, Ordering::SeqCst) {
                self.keepalives.wake(self.id);
            }
        }
    }

    /// The progress mark that keepalives carry.
    pub(super) fn progress_mark(&self) -> Option<u64> {
        let progress = self.progress.as_ref()?;
        Some(progress.load(Ordering::SeqCst))
    }

    /// Records that the keepalive with `mark` was refused as stalled. Returns true if progress has
    /// been reported since, in which case the session is not stalled.
    pub(super) fn refused_as_stalled(&self, mark: Option<u64>) -> bool {
        self.stalled.store(true, Ordering::SeqCst);
        let progressed = self.progress_mark() != mark;
        if progressed {
            self.stalled.store(false, Ordering::SeqCst);
        }
        progressed
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.stalled.load(Ordering::Relaxed)
    }

    /// Ends the session here, permanently. The first cause is kept.
    pub(super) fn lose(&self, loss: Loss) {
        if self.loss.set(loss).is_ok() {
            tracing::debug!(%loss, session = %self.id.hash(), "session lost");
            self.lost.cancel();
            self.keepalives.forget(self.id);
        }
    }

    /// Ends the session here, then in the cluster.
    pub(super) async fn close(&self, client: &Client) -> Result<bool, Error> {
        // Work must stop before the cluster can grant the scopes to another session.
        self.lose(Loss::Closed);
        let request = v1::CloseRequest {
            session_id: self.id.to_string(),
        };
        let closed = client.close(request).await?.closed;
        self.closed_in_cluster.store(true, Ordering::Relaxed);
        Ok(closed)
    }

    /// Whether the session was closed here, but the cluster has not confirmed that.
    pub(super) fn needs_close(&self) -> bool {
        self.loss.get() == Some(&Loss::Closed) && !self.closed_in_cluster.load(Ordering::Relaxed)
    }

    /// Records the acknowledgement of the latest keepalive, sent at `sent_ms`.
    pub(super) fn acknowledged(&self, sent_ms: u64) {
        if self.current_loss().is_none() {
            self.stalled.store(false, Ordering::Relaxed);
            self.renew(sent_ms);
        }
    }

    /// Extends the lease from `sent_ms`, unless it has lapsed: the caller may have acted on that
    /// loss. Leaves `stalled` alone, because a late answer may be older than the one that set it.
    pub(super) fn renew(&self, sent_ms: u64) {
        if self.current_loss().is_none() {
            self.keepalives.set_denied(false);
            let mut lease = lock(&self.lease);
            *lease = lease.renewed(sent_ms);
        }
    }

    /// The loss, after checking the lease against the clock.
    pub(super) fn current_loss(&self) -> Option<Loss> {
        if self.loss.get().is_none() && self.lease().is_lapsed(self.clock.now_ms()) {
            self.lose(if self.keepalives.is_denied() {
                Loss::Denied
            } else if self.is_stalled() {
                Loss::Stalled
            } else {
                Loss::Lapsed
            });
        }
        self.loss.get().copied()
    }

    /// Applies what the failure of a call in a grant implies for the grant and the session.
    pub(super) fn call_failed(&self, key: &GrantKey, error: &Error) {
        match error.reason() {
            Some(Reason::EpochSuperseded) => self.registry().end(key, GrantLoss::Superseded),
            Some(Reason::SessionExpired) => self.lose(Loss::Expired),
            Some(_) | None => {}
        }
    }

    /// Releases, in the cluster, a grant that was given up here. If it has been acquired or adopted
    /// again meanwhile, that handle is lost too.
    pub(super) async fn release(&self, client: &Client, key: &GrantKey) -> Result<bool, Error> {
        let request = v1::ReleaseRequest {
            scope: key.0.as_str().to_owned(),
            epoch: key.1.get(),
            session_id: self.id.to_string(),
        };
        let response = client.release(request).await;
        let response = response.inspect_err(|error| self.call_failed(key, error))?;
        self.registry().end(key, GrantLoss::Released);
        Ok(response.released)
    }
}
