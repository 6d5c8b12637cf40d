//! Closing all sessions of a client.

use tokio::task::JoinSet;
use tokio::time::timeout;

use super::give_back;
use crate::client::Client;
use crate::error::Error;
use crate::loss::Loss;
use crate::session_state::session::{SessionFate, SharedSession};

/// How many sessions a shutdown closes concurrently.
const CONCURRENT_CLOSES_MAX: usize = 64;

impl Client {
    /// Closes all of this client's sessions that are not lost yet. They count as lost in this
    /// process at once, and their grants are free in the cluster when this returns, within one
    /// deadline. It also waits for the [closes in the background](Client::finish_closes), and
    /// reports their failure.
    ///
    /// A grant that was [detached](crate::Grant::detach) or [resumed](Client::resume_step) stays
    /// held. It gets one last keepalive, and counts as lost in this process.
    ///
    /// Afterwards [`Client::open_session`] fails with
    /// [`ErrorKind::Usage`](crate::ErrorKind::Usage), on all clones. Watches and calls without a
    /// session keep working.
    ///
    /// # Errors
    /// The first failure, after every close was tried or the deadline has passed. Sessions that
    /// were not closed expire.
    pub async fn shutdown(&self) -> Result<(), Error> {
        let mut open = self.sessions().shut_down();
        open.retain(|session| session.current_loss().is_none());
        // Mark all sessions as lost first, so that none keeps working while the others are being
        // closed.
        for session in &open {
            session.lose(Loss::Closed);
        }
        let mut failure = None;
        let close_all = async {
            let mut open = open.into_iter();
            let mut closing = JoinSet::new();
            loop {
                for session in open.by_ref().take(CONCURRENT_CLOSES_MAX - closing.len()) {
                    let client = self.clone();
                    closing.spawn(async move { end(&client, &session).await });
                }
                match closing.join_next().await {
                    None => break,
                    Some(Ok(Err(error))) => failure = failure.take().or(Some(error)),
                    // A join error means that the runtime is shutting down: the session expires.
                    Some(Ok(Ok(())) | Err(_)) => {}
                }
            }
            let closed = self.finish_closes().await;
            failure = failure.take().or(closed.err());
        };
        let deadline = self.transport().options.deadline;
        if timeout(deadline, close_all).await.is_err() {
            let message = format!("not all sessions were closed within {deadline:?}; they expire");
            failure.get_or_insert(Error::unavailable(None, message).with_outcome_unknown(true));
        }
        failure.map_or(Ok(()), Err)
    }

    /// Waits, for at most two deadlines, until the client has finished closing sessions in the
    /// background. It does that for dropped sessions, and for sessions whose open call was dropped
    /// or got no answer.
    ///
    /// A [`hold`](Client::hold) that got no answer may still have acquired its scope. So await this
    /// method before you call `hold` again, or let the next `hold` wait for the scope.
    ///
    /// # Errors
    /// Fails if closing a session has failed, during this call or before it, and that session's TTL
    /// has not passed since. The session will expire by itself.
    pub async fn finish_closes(&self) -> Result<(), Error> {
        self.background_closes().finished().await
    }
}

/// Closes a session, unless later steps need it.
async fn end(client: &Client, session: &SharedSession) -> Result<(), Error> {
    match session.fate() {
        SessionFate::Owned => {
            give_back::close(client, session).await?;
        }
        SessionFate::Resumed | SessionFate::Detached => {
            give_back::renew_last(client, session).await;
        }
        SessionFate::LeftToExpire => {}
    }
    Ok(())
}
