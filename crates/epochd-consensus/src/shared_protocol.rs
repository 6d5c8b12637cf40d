//! Shares the pure [`Protocol`] between tasks, and gives it the time.
//!
//! Invariant: every access reads the clocks after it has taken the lock. So the protocol's boot
//! time never goes back, and a process that was paused notices its expired leadership before it
//! decides anything else.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::clock;
use crate::protocol::Protocol;

#[derive(Debug, Clone)]
pub(crate) struct SharedProtocol(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    protocol: Mutex<Protocol>,
    /// Wakes the task that writes `peers.json`.
    verdicts: Notify,
}

impl SharedProtocol {
    pub(crate) fn new(protocol: Protocol) -> Self {
        Self(Arc::new(Shared {
            protocol: Mutex::new(protocol),
            verdicts: Notify::new(),
        }))
    }

    /// Locks the protocol, and advances it to the present. Take no other lock while this one is
    /// held.
    pub(crate) fn now(&self) -> ProtocolNow<'_> {
        let Shared { protocol, verdicts } = &*self.0;
        let mut protocol = protocol.lock();
        protocol.advance(clock::read_both());
        ProtocolNow { protocol, verdicts }
    }

    /// Waits until rollback detection reaches a verdict on some node's process: either the process
    /// is verified, or it has lost data.
    pub(crate) async fn verdict(&self) {
        self.0.verdicts.notified().await;
    }
}

/// See [`SharedProtocol::now`].
pub(crate) struct ProtocolNow<'a> {
    protocol: MutexGuard<'a, Protocol>,
    verdicts: &'a Notify,
}

impl Deref for ProtocolNow<'_> {
    type Target = Protocol;

    fn deref(&self) -> &Protocol {
        &self.protocol
    }
}

impl DerefMut for ProtocolNow<'_> {
    fn deref_mut(&mut self) -> &mut Protocol {
        &mut self.protocol
    }
}

impl Drop for ProtocolNow<'_> {
    fn drop(&mut self) {
        if self.protocol.rollback.take_verdict() {
            self.verdicts.notify_one();
        }
    }
}
