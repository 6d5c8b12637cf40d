//! The open sessions of a client.
//!
//! Invariant: after a shutdown has taken the sessions, none is added. Otherwise an open that races
//! with the shutdown would keep its scopes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use epoch_core::SessionId;

use super::keepalive_handle::KeepaliveHandle;
use super::lease::LeaseKey;
use super::session::SharedSession;
use crate::error::Error;
use crate::sync::lock;

/// The sessions of a client that still have a handle, and the task that keeps them alive.
#[derive(Debug)]
pub(crate) struct OpenSessions {
    /// The sessions by lease, or `None` after a shutdown.
    by_key: Mutex<Option<BTreeMap<LeaseKey, Arc<SharedSession>>>>,
    next_serial: AtomicU64,
    keepalives: Mutex<Option<KeepaliveHandle<Arc<SharedSession>>>>,
}

impl OpenSessions {
    pub(crate) fn new() -> Self {
        Self {
            by_key: Mutex::new(Some(BTreeMap::new())),
            next_serial: AtomicU64::new(0),
            keepalives: Mutex::new(None),
        }
    }

    /// The keepalive task. `start` is called for the first session, and again if the task has ended.
    pub(crate) fn keepalives(
        &self,
        start: impl FnOnce() -> KeepaliveHandle<Arc<SharedSession>>,
    ) -> KeepaliveHandle<Arc<SharedSession>> {
        let mut slot = lock(&self.keepalives);
        let running = slot.take().filter(KeepaliveHandle::is_running);
        let handle = running.unwrap_or_else(start);
        *slot = Some(handle.clone());
        handle
    }

    pub(crate) fn new_key(&self, session: SessionId) -> LeaseKey {
        let serial = self.next_serial.fetch_add(1, Ordering::Relaxed);
        LeaseKey { session, serial }
    }

    pub(crate) fn leases_of(&self, session: SessionId) -> Vec<Arc<SharedSession>> {
        let by_key = lock(&self.by_key);
        let leases = by_key
            .iter()
            .flat_map(|by_key| by_key.range(LeaseKey::all_of(session)));
        leases.map(|(_, shared)| Arc::clone(shared)).collect()
    }

    /// Takes all sessions, and refuses further ones.
    pub(crate) fn shut_down(&self) -> Vec<Arc<SharedSession>> {
        let sessions = lock(&self.by_key).take().unwrap_or_default();
        sessions.into_values().collect()
    }

    pub(crate) fn check_not_shut_down(&self) -> Result<(), Error> {
        lock(&self.by_key)
            .as_ref()
            .map(|_| ())
            .ok_or_else(shut_down_error)
    }

    pub(crate) fn insert(&self, session: &Arc<SharedSession>) -> Result<(), Error> {
        let mut by_key = lock(&self.by_key);
        let by_key = by_key.as_mut().ok_or_else(shut_down_error)?;
        by_key.insert(session.key, Arc::clone(session));
        Ok(())
    }

    pub(crate) fn remove(&self, key: LeaseKey) {
        if let Some(by_key) = lock(&self.by_key).as_mut() {
            by_key.remove(&key);
        }
    }
}

fn shut_down_error() -> Error {
    Error::usage("the client was shut down and opens no more sessions; connect another one")
}
