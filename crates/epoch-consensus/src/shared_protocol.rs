//! Gives the pure [`Protocol`] its time, and shares it between tasks.

use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use crate::clock;
use crate::protocol::Protocol;

#[derive(Debug, Clone)]
pub(crate) struct SharedProtocol(Arc<(Mutex<Protocol>, Notify)>);

impl SharedProtocol {
    pub(crate) fn new(protocol: Protocol) -> Self {
        Self(Arc::new((Mutex::new(protocol), Notify::new())))
    }

    /// Locks the protocol, and advances it to the present. Take no other lock while this one is
    /// held.
    pub(crate) fn now(&self) -> ProtocolNow<'_> {
        let (protocol, verdicts) = &*self.0;
        let mut protocol = protocol.lock().unwrap_or_else(PoisonError::into_inner);
        protocol.advance(clock::read_both());
        ProtocolNow { protocol, verdicts }
    }

    /// Waits until rollback detection has a new verdict.
    pub(crate) async fn verdict(&self) {
        self.0.1.notified().await;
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
