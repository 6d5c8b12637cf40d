//! One grant in a session of its own, from the acquire to the close.
//!
//! With a session each, two blocks of one process queue for a scope as two processes do. Closing
//! the session undoes a wait and a grant alike, wherever the caller was interrupted.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use epoch_client::{Error, Grant, OpenOptions, Scope, Session};
use pyo3::prelude::*;
use tokio::time::{sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::client::Inner as Client;
use crate::failure::Failure;
use crate::per_process::PerProcess;
use crate::runtime::Ticket;

/// How often a session reports progress while it waits for its scope: a stall limit is 1 s at least.
const PROGRESS_EVERY: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) scope: Scope,
    pub(crate) open: OpenOptions,
    pub(crate) wait: Duration,
    pub(crate) lock_delay: Duration,
    pub(crate) metadata: String,
    pub(crate) audience: Vec<String>,
    pub(crate) signatures: u32,
}

/// Answered in this order: the scope is held (or why not); it is held no more; the session is closed.
#[derive(Debug, Clone, Copy, FromPyObject)]
pub(crate) struct Tickets(Ticket, Ticket, Ticket);

#[pyclass(frozen, module = "epochd._native")]
#[derive(Debug)]
pub(crate) struct Lease(PerProcess<(Arc<State>, DropGuard)>);

#[derive(Debug, Default)]
struct State {
    grant: OnceLock<Grant>,
    ending: CancellationToken,
}

#[pymethods]
impl Lease {
    #[new]
    fn new() -> Self {
        let state = Arc::<State>::default();
        let ends_when_dropped = state.ending.clone().drop_guard();
        Self(PerProcess::new((state, ends_when_dropped)))
    }

    /// Gives up the wait or the grant.
    fn end(&self) -> Result<(), Failure> {
        self.state()?.ending.cancel();
        Ok(())
    }

    /// Raises if the grant is lost. It reads the clock, so it is right at once after a SIGSTOP.
    fn check(&self) -> Result<(), Failure> {
        let grant = self.grant()?;
        grant
            .loss()
            .map_or(Ok(()), |loss| Err(Failure::lost(grant, loss)))
    }

    fn progress(&self) -> Result<(), Failure> {
        self.grant()?.session().progress();
        Ok(())
    }

    fn certificate(&self) -> Result<String, Failure> {
        Ok(self.grant()?.certificate().to_string())
    }

    /// The grant's incarnation and epoch.
    fn rank(&self) -> Result<(String, u64), Failure> {
        let grant = self.grant()?;
        Ok((grant.incarnation().to_string(), grant.epoch().get()))
    }
}

impl Lease {
    pub(crate) fn start(
        &self,
        client: Arc<Client>,
        request: Request,
        tickets: Tickets,
    ) -> Result<(), Failure> {
        let state = Arc::clone(self.state()?);
        client.runtime.clone().spawn(async move {
            let mut session = None;
            let Tickets(granted, lost, closed) = tickets;
            let acquiring = Box::pin(acquire(&client, &request, &mut session));
            match state.ending.run_until_cancelled(acquiring).await {
                Some(Ok(grant)) => {
                    let grant = state.grant.get_or_init(|| grant);
                    client.mailbox.post(granted, Ok(String::new()));
                    state.ending.run_until_cancelled(grant.lost()).await;
                }
                Some(Err(error)) => client.mailbox.post(granted, Err(error.into())),
                None => {
                    let given_up = Failure::usage("the client was closed during the wait");
                    client.mailbox.post(granted, Err(given_up));
                }
            }
            client.mailbox.post(lost, Ok(String::new()));
            let result = match session {
                Some(session) => close(session).await,
                None => Ok(()),
            };
            let result = result.map(|()| String::new()).map_err(Failure::from);
            client.mailbox.post(closed, result);
        });
        Ok(())
    }

    fn state(&self) -> Result<&Arc<State>, Failure> {
        Ok(&self.0.get()?.0)
    }

    pub(crate) fn grant(&self) -> Result<&Grant, Failure> {
        let grant = self.state()?.grant.get();
        grant.ok_or_else(|| Failure::usage("the scope is not granted yet"))
    }
}

/// Leaves the session in `opened`, so that it can be closed also when this future is dropped.
async fn acquire(
    client: &Client,
    request: &Request,
    opened: &mut Option<Session>,
) -> Result<Grant, Error> {
    let opening = client
        .client
        .open_session_with(&client.holder, request.open.clone());
    let session = &*opened.insert(opening.await?);
    let acquire = session
        .request(&request.scope)
        .wait(request.wait)
        .lock_delay(request.lock_delay)
        .metadata(request.metadata.as_str())
        .audience(&request.audience)
        .signatures(request.signatures);
    let mut acquiring = Box::pin(acquire.send());
    loop {
        // Waiting is not stalling, and the stall limit counts from the grant.
        let answer = tokio::select! {
            answer = &mut acquiring => Some(answer),
            () = sleep(PROGRESS_EVERY), if request.open.stall_limit.is_some() => None,
        };
        session.progress();
        if let Some(answer) = answer {
            return answer;
        }
    }
}

/// Waits for the close no longer than the session would have lasted anyway.
async fn close(session: Session) -> Result<(), Error> {
    let left = session.left();
    let closing = tokio::spawn(async move { session.close().await });
    match timeout(left, closing).await {
        Ok(Ok(closed)) => closed.map(drop),
        Ok(Err(_)) | Err(_) => Ok(()),
    }
}
