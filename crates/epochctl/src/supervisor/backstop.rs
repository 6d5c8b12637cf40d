//! The thread that kills the command when its lease ends.
//!
//! Invariant: the descendants get KILL at the latest deadline that the thread was given, without any
//! help. The watchdog's main thread may hang, as when it reads a token from a dead file server. Only a
//! gateway's wrapper with an open call is spared (`open_calls.rs`).

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use epoch_client::Grant;
use rustix::process::Signal;

use crate::supervisor::descendants::{Descendants, KILL_INTERVAL};
use crate::supervisor::lease_deadline::LeaseDeadline;

/// How often the clock is read. One long timer would not do, because timers stop while the machine is
/// suspended, but the lease keeps running.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Dropping this value ends the thread.
#[derive(Debug)]
pub(super) struct Backstop {
    thread: Option<(Sender<LeaseDeadline>, JoinHandle<()>)>,
    has_fired: Arc<AtomicBool>,
}

impl Backstop {
    pub(super) fn start(grant: &Grant, mut descendants: Descendants) -> io::Result<Self> {
        let (sender, deadlines) = mpsc::channel();
        let has_fired = Arc::new(AtomicBool::new(false));
        let (fired, session) = (Arc::clone(&has_fired), grant.session().clone());
        let mut deadline = LeaseDeadline::of(grant);
        let thread = thread::Builder::new().spawn(move || {
            let mut interval = Duration::ZERO;
            loop {
                let first = match deadlines.recv_timeout(interval) {
                    Err(RecvTimeoutError::Disconnected) => return,
                    first => first.ok(),
                };
                // Never make the deadline earlier. After a loss it is 0, but the command must still
                // get its grace period.
                let all = first.into_iter().chain(deadlines.try_iter());
                deadline = all.fold(deadline, LeaseDeadline::max);
                interval = deadline.left().min(POLL_INTERVAL);
                if interval.is_zero() || fired.load(Ordering::SeqCst) {
                    fired.store(true, Ordering::SeqCst);
                    session.withhold_keepalives(true);
                    descendants.signal(Signal::KILL);
                    interval = KILL_INTERVAL;
                }
                descendants.poll();
            }
        })?;
        Ok(Self {
            thread: Some((sender, thread)),
            has_fired,
        })
    }

    /// Moves the deadline to the end of the grant's current lease.
    pub(super) fn renew(&self, grant: &Grant) {
        if let Some((sender, _)) = &self.thread {
            _ = sender.send(LeaseDeadline::of(grant));
        }
    }

    pub(super) fn has_fired(&self) -> bool {
        self.has_fired.load(Ordering::SeqCst)
    }
}

impl Drop for Backstop {
    fn drop(&mut self) {
        // Wait, because the session's last keepalive goes out when its last clone is dropped.
        if let Some((sender, thread)) = self.thread.take() {
            drop(sender);
            drop(thread.join());
        }
    }
}
