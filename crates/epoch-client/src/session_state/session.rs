//! A session's state, shared by its handles and the keepalive task. It decides when the session is
//! lost.
//!
//! Invariant: a loss is final. An acknowledgement that arrives after the lease has lapsed does not
//! renew it, because the user may already have abandoned the work.
//!
//! Invariant: [`SharedSession::current_loss`] compares the lease with the clock itself. After a
//! suspend or SIGSTOP, the user's thread may run before the keepalive task does. If it relied on
//! that task, it would work on under a lease that ended long ago.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use epoch_core::{Reason, SessionId};
use tokio_util::sync::CancellationToken;

use super::grant::GrantKey;
use super::keepalive_handle::{COMMAND_DELAY_MS_MAX, FirstKeepalive, KeepaliveHandle};
use super::lease::{LeaseKey, LocalLease};
use super::registry::GrantRegistry;
use crate::clock::Clock;
use crate::error::Error;
use crate::loss::{GrantLoss, Loss};
use crate::sync::lock;

/// What this process does with a session when its last handle is dropped, or the client shuts
/// down. A session's fate only moves down this list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SessionFate {
    /// The session is this process's to close, and its grants are this process's to release.
    Owned,
    /// The session's grant spans steps. This step still owes its last keepalive.
    Resumed,
    /// The session's grant spans steps, and this step has sent its last keepalive.
    Detached,
    /// The session must expire, so not even an explicit close is sent.
    LeftToExpire,
}

#[derive(Debug)]
pub(crate) struct SharedSession {
    pub(crate) key: LeaseKey,
    pub(crate) clock: Clock,
    pub(crate) lost: CancellationToken,
    pub(crate) keepalives: KeepaliveHandle<Arc<Self>>,
    lease: Mutex<LocalLease>,
    loss: OnceLock<Loss>,
    fate: Mutex<SessionFate>,
    closed_in_cluster: AtomicBool,
    registry: Mutex<GrantRegistry>,
    /// A counter of the session's progress reports. It exists only if the session has a stall
    /// limit.
    progress: Option<AtomicU64>,
    /// Whether the last keepalive was refused as stalled.
    stalled: AtomicBool,
    /// Whether the user has asked that no keepalive be sent for now.
    pub(crate) withholds_keepalives: AtomicBool,
}

impl SharedSession {
    pub(crate) fn new(
        key: LeaseKey,
        lease: LocalLease,
        has_stall_limit: bool,
        clock: Clock,
        keepalives: KeepaliveHandle<Arc<Self>>,
    ) -> Self {
        Self {
            key,
            clock,
            lost: CancellationToken::new(),
            keepalives,
            lease: Mutex::new(lease),
            loss: OnceLock::new(),
            fate: Mutex::new(SessionFate::Owned),
            closed_in_cluster: AtomicBool::new(false),
            registry: Mutex::default(),
            progress: has_stall_limit.then(AtomicU64::default),
            stalled: AtomicBool::new(false),
            withholds_keepalives: AtomicBool::new(false),
        }
    }

    pub(crate) fn id(&self) -> SessionId {
        self.key.session
    }

    pub(crate) fn fate(&self) -> SessionFate {
        *lock(&self.fate)
    }

    pub(crate) fn set_fate(&self, next: SessionFate) {
        let mut fate = lock(&self.fate);
        *fate = next.max(*fate);
    }

    /// Hands the session to the keepalive task. If that has ended, nothing can renew the lease, so
    /// the session is lost.
    pub(crate) fn start_keepalives(self: &Arc<Self>, first: FirstKeepalive) {
        let is_tracked = self.keepalives.track(Arc::clone(self), first);
        if !is_tracked {
            self.lose(Loss::Lapsed);
        }
        match first {
            FirstKeepalive::AtOnce => self.keepalives.hurry(),
            FirstKeepalive::WithDigest { due_ms } => self.hurry_for(due_ms),
        }
    }

    /// Call this after a command whose work is due at `due_ms`, so that the keepalive task reads
    /// the command in time.
    pub(crate) fn hurry_for(&self, due_ms: u64) {
        if due_ms <= self.clock.now_ms().saturating_add(COMMAND_DELAY_MS_MAX) {
            self.keepalives.hurry();
        }
    }

    /// Runs `call`, but returns `None` as soon as the session is lost. If both are ready at once,
    /// the loss wins, so that a late reply cannot change the recorded cause of a grant's loss.
    pub(crate) async fn unless_lost<T>(&self, call: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.lost.cancelled() => None,
            result = call => Some(result),
        }
    }

    pub(crate) fn lease(&self) -> LocalLease {
        *lock(&self.lease)
    }

    pub(crate) fn registry(&self) -> MutexGuard<'_, GrantRegistry> {
        lock(&self.registry)
    }

    pub(crate) fn report_progress(&self) {
        if let Some(progress) = &self.progress {
            // Use `SeqCst` here and in `refused_as_stalled`, so that at least one of the two
            // methods sees the other's write.
            progress.fetch_add(1, Ordering::SeqCst);
            if self.stalled.swap(false, Ordering::SeqCst) {
                self.keepalives.wake(self.key);
                self.keepalives.hurry();
            }
        }
    }

    /// The progress mark that keepalives carry.
    pub(crate) fn progress_mark(&self) -> Option<u64> {
        let progress = self.progress.as_ref()?;
        Some(progress.load(Ordering::SeqCst))
    }

    /// Records that the keepalive with `mark` was refused as stalled. Returns true if progress has
    /// been reported since, in which case the session is not stalled.
    pub(crate) fn refused_as_stalled(&self, mark: Option<u64>) -> bool {
        self.stalled.store(true, Ordering::SeqCst);
        let progressed = self.progress_mark() != mark;
        if progressed {
            self.stalled.store(false, Ordering::SeqCst);
        }
        progressed
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.stalled.load(Ordering::Relaxed)
    }

    /// Marks the session as lost, permanently. The first cause is kept.
    pub(crate) fn lose(&self, loss: Loss) {
        if self.loss.set(loss).is_ok() {
            tracing::debug!(
                target: "epoch_client::session::shared",
                %loss, session = %self.id().hash(), "session lost"
            );
            self.lost.cancel();
            self.keepalives.forget(self.key);
        }
    }

    pub(crate) fn close_confirmed(&self) {
        self.closed_in_cluster.store(true, Ordering::Relaxed);
    }

    /// Whether the session was closed locally, but the cluster has not confirmed that.
    pub(crate) fn needs_close(&self) -> bool {
        self.loss.get() == Some(&Loss::Closed) && !self.closed_in_cluster.load(Ordering::Relaxed)
    }

    /// Records the acknowledgement of the latest keepalive, sent at `sent_ms`.
    pub(crate) fn acknowledged(&self, sent_ms: u64) {
        if self.current_loss().is_none() {
            self.stalled.store(false, Ordering::Relaxed);
            self.renew(sent_ms);
        }
    }

    /// Extends the lease from `sent_ms`. A lease that has lapsed is not extended, because the user
    /// may already have acted on that loss. This does not change `stalled`, because a late answer
    /// may be from before the refusal that set the flag.
    pub(crate) fn renew(&self, sent_ms: u64) {
        if self.current_loss().is_none() {
            self.keepalives.set_denied(false);
            let mut lease = lock(&self.lease);
            *lease = lease.renewed(sent_ms);
        }
    }

    /// Checks the lease against the clock, and then returns why the session is lost, if it is.
    pub(crate) fn current_loss(&self) -> Option<Loss> {
        if self.loss.get().is_none() && self.lease().is_lapsed(self.clock.now_ms()) {
            let cause = if self.keepalives.is_denied() {
                Loss::Denied
            } else if self.is_stalled() {
                Loss::Stalled
            } else {
                Loss::Lapsed
            };
            self.lose(cause);
        }
        self.loss.get().copied()
    }

    /// Updates the grant and the session after a call under the grant has failed.
    pub(crate) fn call_failed(&self, key: &GrantKey, error: &Error) {
        match error.reason() {
            Some(Reason::EpochSuperseded) => self.registry().end(key, GrantLoss::Superseded),
            Some(Reason::SessionExpired) => self.lose(Loss::Expired),
            Some(_) | None => {}
        }
    }
}
