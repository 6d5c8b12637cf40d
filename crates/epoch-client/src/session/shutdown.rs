//! The open sessions of a client, and closing them all.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use epoch_core::SessionId;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::keepalive::KeepaliveHandle;
use super::shared::SharedSession;
use crate::client::Client;
use crate::error::Error;
use crate::loss::Loss;
use crate::sync::lock;

/// How many sessions a shutdown closes concurrently.
const CONCURRENT_CLOSES_MAX: usize = 64;

/// The sessions of a client that still have a handle, and the task that keeps them alive.
#[derive(Debug)]
pub(crate) struct OpenSessions {
    /// `None` after a shutdown.
    by_id: Mutex<Option<BTreeMap<SessionId, Arc<SharedSession>>>>,
    keepalives: Mutex<Option<KeepaliveHandle>>,
}

impl OpenSessions {
    pub(crate) fn new() -> Self {
        Self {
            by_id: Mutex::new(Some(BTreeMap::new())),
            keepalives: Mutex::new(None),
        }
    }

    /// The keepalive task. It starts with the first session, and again if it has ended.
    pub(super) fn keepalives(&self, client: &Client) -> KeepaliveHandle {
        let mut slot = lock(&self.keepalives);
        let running = slot.take().filter(KeepaliveHandle::is_running);
        slot.insert(running.unwrap_or_else(|| KeepaliveHandle::start(client)))
            .clone()
    }

    pub(super) fn check_not_shut_down(&self) -> Result<(), Error> {
        lock(&self.by_id).as_ref().map(|_| ()).ok_or_else(shut_down)
    }

    pub(super) fn insert(&self, session: &Arc<SharedSession>) -> Result<(), Error> {
        let mut by_id = lock(&self.by_id);
        let by_id = by_id.as_mut().ok_or_else(shut_down)?;
        by_id.insert(session.id, Arc::clone(session));
        Ok(())
    }

    pub(super) fn remove(&self, id: SessionId) {
        if let Some(by_id) = lock(&self.by_id).as_mut() {
            by_id.remove(&id);
        }
    }
}

fn shut_down() -> Error {
    Error::usage("the client was shut down and opens no more sessions; connect another one")
}

impl Client {
    /// Closes all of this client's sessions that are not lost yet. They are lost here at once, and
    /// their grants are free in the cluster when this returns, within one deadline.
    ///
    /// Afterwards [`Client::open_session`] fails with
    /// [`ErrorKind::Usage`](crate::ErrorKind::Usage), on all clones. Watches and calls without a
    /// session keep working.
    ///
    /// # Errors
    /// The first failure, after every close was tried or the deadline has passed. Sessions that
    /// were not closed expire.
    pub async fn shutdown(&self) -> Result<(), Error> {
        let sessions = lock(&self.sessions().by_id).take().unwrap_or_default();
        let mut open: Vec<_> = sessions.into_values().collect();
        open.retain(|session| session.current_loss().is_none());
        // No session may keep working while the others are being closed.
        for session in &open {
            session.lose(Loss::Closed);
        }
        let mut failure = None;
        let close_all = async {
            let (mut open, mut closing) = (open.into_iter(), JoinSet::new());
            loop {
                for session in open.by_ref().take(CONCURRENT_CLOSES_MAX - closing.len()) {
                    let client = self.clone();
                    closing.spawn(async move { session.close(&client).await });
                }
                match closing.join_next().await {
                    None => return,
                    Some(Ok(Err(error))) => failure = failure.take().or(Some(error)),
                    // A join error means that the runtime is shutting down: the session expires.
                    Some(Ok(Ok(_)) | Err(_)) => {}
                }
            }
        };
        let deadline = self.transport().options.deadline;
        if timeout(deadline, close_all).await.is_err() {
            let message = format!("not all sessions were closed within {deadline:?}; they expire");
            failure.get_or_insert(Error::unavailable(None, message).with_outcome_unknown(true));
        }
        failure.map_or(Ok(()), Err)
    }
}
