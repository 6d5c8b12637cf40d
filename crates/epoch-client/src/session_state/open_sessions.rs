//! The open sessions of a client.
//!
//! Invariant: after a shutdown has taken the sessions, none is added. Otherwise an open that races
//! with the shutdown would keep its scopes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use epoch_core::SessionId;

use super::keepalive_handle::KeepaliveHandle;
use super::session::SharedSession;
use crate::error::Error;
use crate::sync::lock;

/// The sessions of a client that still have a handle, and the task that keeps them alive.
#[derive(Debug)]
pub(crate) struct OpenSessions {
    /// The sessions by id, or `None` after a shutdown.
    by_id: Mutex<Option<BTreeMap<SessionId, Arc<SharedSession>>>>,
    keepalives: Mutex<Option<KeepaliveHandle<Arc<SharedSession>>>>,
}

impl OpenSessions {
    pub(crate) fn new() -> Self {
        Self {
            by_id: Mutex::new(Some(BTreeMap::new())),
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

    /// Takes all sessions, and refuses further ones.
    pub(crate) fn shut_down(&self) -> Vec<Arc<SharedSession>> {
        let sessions = lock(&self.by_id).take().unwrap_or_default();
        sessions.into_values().collect()
    }

    pub(crate) fn check_not_shut_down(&self) -> Result<(), Error> {
        lock(&self.by_id)
            .as_ref()
            .map(|_| ())
            .ok_or_else(shut_down_error)
    }

    pub(crate) fn insert(&self, session: &Arc<SharedSession>) -> Result<(), Error> {
        let mut by_id = lock(&self.by_id);
        let by_id = by_id.as_mut().ok_or_else(shut_down_error)?;
        by_id.insert(session.id, Arc::clone(session));
        Ok(())
    }

    pub(crate) fn remove(&self, id: SessionId) {
        if let Some(by_id) = lock(&self.by_id).as_mut() {
            by_id.remove(&id);
        }
    }
}

fn shut_down_error() -> Error {
    Error::usage("the client was shut down and opens no more sessions; connect another one")
}
