//! Commands to a client's keepalive task.
//!
//! `S` is a session's state. It is a parameter because that state contains this handle.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, timeout_at};

use super::lease::LeaseKey;

/// After the task has read commands, it ignores its queue for this long, unless a command is
/// [urgent](KeepaliveHandle::hurry). Otherwise every short job would wake the task's thread three
/// times, although such a job needs no keepalive.
pub(crate) const COMMAND_DELAY_MS_MAX: u64 = 25;

/// A handle to a client's keepalive task.
#[derive(Debug, Clone)]
pub(crate) struct KeepaliveHandle<S> {
    commands: mpsc::UnboundedSender<KeepaliveCommand<S>>,
    urgent: Arc<Notify>,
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

/// The keepalive task's end of the queue of commands.
#[derive(Debug)]
pub(crate) struct KeepaliveCommands<S> {
    receiver: mpsc::UnboundedReceiver<KeepaliveCommand<S>>,
    urgent: Arc<Notify>,
    /// Until this time, only an urgent command wakes the task.
    next_read: Option<Instant>,
}

impl<S> KeepaliveCommands<S> {
    /// Waits for commands, and appends at most `limit` of them. Returns their number, which is zero
    /// once all handles are dropped. Cancelling the wait loses no command.
    pub(crate) async fn receive(
        &mut self,
        commands: &mut Vec<KeepaliveCommand<S>>,
        limit: usize,
    ) -> usize {
        if let Some(next_read) = self.next_read {
            let _urgent_or_due = timeout_at(next_read, self.urgent.notified()).await;
            self.next_read = None;
        }
        let received = self.receiver.recv_many(commands, limit).await;
        // If the limit was reached, an urgent command may still be in the queue.
        let delay = Duration::from_millis(COMMAND_DELAY_MS_MAX);
        self.next_read = (received < limit).then(|| Instant::now() + delay);
        received
    }

    /// Closes the queue, and returns the commands that were not read.
    pub(crate) fn close(&mut self) -> impl Iterator<Item = KeepaliveCommand<S>> {
        self.receiver.close();
        std::iter::from_fn(|| self.receiver.try_recv().ok())
    }
}

impl<S> KeepaliveHandle<S> {
    /// Creates a handle, and the receiver from which the task reads the handle's commands.
    pub(crate) fn new() -> (Self, KeepaliveCommands<S>) {
        // The queue is bounded in practice by the number of sessions, with a few commands for each.
        let (commands, receiver) = mpsc::unbounded_channel();
        let handle = Self {
            commands,
            urgent: Arc::default(),
            denied: Arc::default(),
        };
        let commands = KeepaliveCommands {
            receiver,
            urgent: Arc::clone(&handle.urgent),
            next_read: None,
        };
        (handle, commands)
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

    /// Makes the task read the commands that were sent so far without any delay.
    pub(crate) fn hurry(&self) {
        self.urgent.notify_one();
    }

    fn send(&self, command: KeepaliveCommand<S>) {
        // Ignore errors: a task that has ended has no session to forget or to wake.
        drop(self.commands.send(command));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads at most two commands. Returns their number, and how many milliseconds that took.
    async fn read(commands: &mut KeepaliveCommands<()>) -> (usize, u64) {
        let began = Instant::now();
        let received = commands.receive(&mut Vec::new(), 2).await;
        (received, epoch_os::clock::ms(began.elapsed()))
    }

    #[tokio::test(start_paused = true)]
    async fn a_command_that_follows_another_waits_unless_it_is_urgent() {
        let (handle, mut commands) = KeepaliveHandle::new();
        let send = || assert!(handle.track((), FirstKeepalive::AtOnce));
        send();
        assert_eq!(read(&mut commands).await, (1, 0));
        send();
        assert_eq!(read(&mut commands).await, (1, COMMAND_DELAY_MS_MAX));
        (0..3).for_each(|_| send());
        handle.hurry();
        assert_eq!(read(&mut commands).await, (2, 0));
        assert_eq!(read(&mut commands).await, (1, 0));
    }
}
