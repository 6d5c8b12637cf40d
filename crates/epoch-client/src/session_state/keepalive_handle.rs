//! Commands to a client's keepalive task.
//!
//! `S` is a session's state. It is a parameter because that state contains this handle.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::mpsc;

use super::lease::LeaseKey;

/// A handle to a client's keepalive task.
#[derive(Debug, Clone)]
pub(crate) struct KeepaliveHandle<S> {
    commands: mpsc::UnboundedSender<KeepaliveCommand<S>>,
    /// Whether the last keepalive was denied. One flag serves all sessions, because they share the
    /// client's token.
    denied: Arc<AtomicBool>,
}

/// When a session's first keepalive is sent. From then on, the keepalive stream carries the
/// session's loss notices.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FirstKeepalive {
    /// Send it at once, and without a digest, because an acquire may be in flight.
    AtOnce,
    /// Send the first keepalive at `due_ms`, with a digest of the grants. This is for a session
    /// that was opened or resumed together with its grant. If the grant is lost before `due_ms`,
    /// the digest reveals that.
    WithDigest { due_ms: u64 },
}

#[derive(Debug)]
pub(crate) enum KeepaliveCommand<S> {
    Track(S, FirstKeepalive),
    Forget(LeaseKey),
    Wake(LeaseKey),
}

impl<S> KeepaliveHandle<S> {
    /// Creates a handle, and the receiver from which the task reads the handle's commands.
    pub(crate) fn new() -> (Self, mpsc::UnboundedReceiver<KeepaliveCommand<S>>) {
        // The queue is bounded in practice by the number of sessions, with a few commands for each.
        let (commands, receiver) = mpsc::unbounded_channel();
        let denied = Arc::default();
        (Self { commands, denied }, receiver)
    }

    pub(crate) fn is_running(&self) -> bool {
        !self.commands.is_closed()
    }

    pub(crate) fn set_denied(&self, denied: bool) {
        self.denied.store(denied, Ordering::Relaxed);
    }

    pub(crate) fn is_denied(&self) -> bool {
        self.denied.load(Ordering::Relaxed)
    }

    /// Hands a session to the keepalive task. Returns false if the task has ended.
    #[must_use]
    pub(crate) fn track(&self, session: S, first: FirstKeepalive) -> bool {
        let track = KeepaliveCommand::Track(session, first);
        self.commands.send(track).is_ok()
    }

    pub(crate) fn forget(&self, key: LeaseKey) {
        self.send(KeepaliveCommand::Forget(key));
    }

    /// Makes the task reschedule a session, because work for that session may now be due earlier.
    pub(crate) fn wake(&self, key: LeaseKey) {
        self.send(KeepaliveCommand::Wake(key));
    }

    fn send(&self, command: KeepaliveCommand<S>) {
        // Ignore errors: a task that has ended has no session to forget or to wake.
        drop(self.commands.send(command));
    }
}
