//! A lease holds one grant in a session of its own, from the acquire until the session is closed.
//!
//! Because each grant has its own session, two `with` blocks of one process queue for a scope just
//! as two processes do. Closing the session undoes both a wait and a grant, wherever the caller was
//! interrupted. A lease that resumes a detached grant shares that grant's session, and never closes
//! it.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use epoch_client::{Error, Grant, GrantHandle, OpenOptions, PendingGrant, Scope, Session, Step};
use epoch_core::{Holder, HolderKey, Reason, Task, TaskAttempt};
use pyo3::prelude::*;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::cluster::SharedNativeClient;
use crate::error::ErrorDetail;
use crate::per_process::PerProcess;
use crate::runtime::Ticket;
use crate::steps;

/// How long an interrupted `with` block still waits for the answer to its request to open a
/// session. That request may have acquired the scope, which should be free when the block ends.
const OPEN_GRACE: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct LeaseRequest {
    pub(crate) scope: Scope,
    pub(crate) open: OpenOptions,
    pub(crate) attempt: Option<TaskAttempt>,
    pub(crate) wait: Duration,
    pub(crate) lock_delay: Duration,
    pub(crate) metadata: String,
    pub(crate) audience: Vec<String>,
    pub(crate) signatures: u32,
}

/// A lease's three tickets. They are answered in this order: the scope is granted or refused, the
/// grant ends, the session is closed. The answer to the last ticket is empty, unless it is unknown
/// whether the session was opened. In that case, the cleanup of the session may still be running.
#[derive(Debug, Clone, Copy, FromPyObject)]
pub(crate) struct Tickets(Ticket, Ticket, Ticket);

#[pyclass(frozen, module = "epochd._native", name = "Lease")]
#[derive(Debug)]
pub(crate) struct NativeLease(PerProcess<(Arc<SharedNativeLease>, DropGuard)>);

#[derive(Debug, Default)]
struct SharedNativeLease {
    grant: OnceLock<Grant>,
    key: Option<HolderKey>,
    ending: CancellationToken,
    /// What happens to an acquired grant when the lease ends. By default, it is released.
    fate: OnceLock<Fate>,
}

#[derive(Debug, Clone, Copy)]
enum Fate {
    Released,
    Detached,
    LeftToExpire,
}

#[pymethods]
impl NativeLease {
    /// Creates a lease. If a secret of 32 random bytes is given, the session gets a holder key that
    /// is made from it.
    #[new]
    fn new(secret: Option<[u8; 32]>) -> Result<Self, ErrorDetail> {
        let key = secret.as_ref().map(HolderKey::from_seed).transpose();
        let state = Arc::new(SharedNativeLease {
            key: key.map_err(ErrorDetail::usage)?,
            ..SharedNativeLease::default()
        });
        let ends_when_dropped = state.ending.clone().drop_guard();
        Ok(Self(PerProcess::new((state, ends_when_dropped))))
    }

    /// Cancels the wait, or ends this process's part in the grant. Only the first call counts.
    fn end(&self, how: &str) -> Result<(), ErrorDetail> {
        let state = self.state()?;
        state.fate.get_or_init(|| match how {
            "detach" => Fate::Detached,
            "expire" => Fate::LeftToExpire,
            _ => Fate::Released,
        });
        state.ending.cancel();
        Ok(())
    }

    fn handle(&self) -> Result<String, ErrorDetail> {
        let handle = self.grant()?.handle();
        Ok(handle.map_err(ErrorDetail::usage)?.to_string())
    }

    /// Raises if the grant is lost. Each call reads the clock, so it detects an expiry immediately
    /// after the process resumes from a SIGSTOP.
    fn check(&self) -> Result<(), ErrorDetail> {
        check(self.grant()?)
    }

    fn run_id(&self) -> Result<String, ErrorDetail> {
        Ok(self.grant()?.run_id())
    }

    fn task(&self) -> Result<Option<&str>, ErrorDetail> {
        Ok(self.grant()?.task().map(Task::as_str))
    }

    fn progress(&self) -> Result<(), ErrorDetail> {
        self.grant()?.session().progress();
        Ok(())
    }

    fn certificate(&self) -> Result<String, ErrorDetail> {
        Ok(self.grant()?.certificate().to_string())
    }

    /// Returns the proof of possession for one request, if the session has a key.
    fn proof(
        &self,
        method: &str,
        url: &str,
        certificate: &str,
        now_s: u64,
        id: &str,
    ) -> Result<Option<String>, ErrorDetail> {
        let key = self.state()?.key.as_ref();
        Ok(key.map(|key| key.proof(method, url, certificate, now_s, id)))
    }

    fn holder(&self) -> Result<&str, ErrorDetail> {
        Ok(self.grant()?.holder().as_str())
    }

    /// The grant's incarnation and epoch.
    fn rank(&self) -> Result<(String, u64), ErrorDetail> {
        let grant = self.grant()?;
        Ok((grant.incarnation().to_string(), grant.epoch().get()))
    }
}

impl NativeLease {
    pub(crate) fn acquire(
        &self,
        client: Arc<SharedNativeClient>,
        mut request: LeaseRequest,
        tickets: Tickets,
    ) -> Result<(), ErrorDetail> {
        let state = Arc::clone(self.state()?);
        request.open.holder_key = state.key.as_ref().map(HolderKey::thumbprint);
        client.runtime.clone().spawn(async move {
            let mut session = None;
            let Tickets(granted, lost, closed) = tickets;
            let mut opening = Box::pin(open(&client, &request));
            let mut is_opening = false;
            let mut is_unanswered = false;
            let acquiring = Box::pin(async {
                is_opening = true;
                let opened = opening.as_mut().await;
                is_opening = false;
                is_unanswered = opened.as_ref().is_err_and(Error::outcome_unknown);
                let pending = opened?;
                session = Some(pending.session().clone());
                pending.granted().await
            });
            match state.ending.run_until_cancelled(acquiring).await {
                Some(Ok(grant)) => {
                    let grant = state.grant.get_or_init(|| grant);
                    client.mailbox.post(granted, Ok(String::new()));
                    state.ending.run_until_cancelled(grant.lost()).await;
                }
                Some(Err(error)) => client.mailbox.post(granted, Err(error.into())),
                None => client.mailbox.post(granted, Err(closed_during_wait())),
            }
            if state.ending.is_cancelled() {
                // Python has ended the lease, and has signalled the loss itself.
                client.mailbox.post_quietly(lost, Ok(String::new()));
            } else {
                client.mailbox.post(lost, Ok(String::new()));
            }
            if is_opening && let Ok(Ok(pending)) = timeout(OPEN_GRACE, opening).await {
                session = Some(pending.session().clone());
            }
            let result = match (session, state.grant.get().zip(state.fate.get())) {
                (_, Some((grant, Fate::Detached))) => {
                    steps::leave(grant).await;
                    Ok("")
                }
                (_, Some((grant, Fate::LeftToExpire))) => {
                    grant.session().leave_to_expire();
                    Ok("")
                }
                (Some(session), _) => close(session, request.open.ttl).await.map(|()| ""),
                (None, _) if is_opening || is_unanswered => Ok("in doubt"),
                (None, _) => Ok(""),
            };
            let result = result.map(str::to_owned).map_err(ErrorDetail::from);
            client.mailbox.post(closed, result);
        });
        Ok(())
    }

    pub(crate) fn resume(
        &self,
        client: Arc<SharedNativeClient>,
        handle: GrantHandle,
        step: Step,
        Tickets(granted, lost, closed): Tickets,
    ) -> Result<(), ErrorDetail> {
        let state = Arc::clone(self.state()?);
        client.runtime.clone().spawn(async move {
            let resuming = Box::pin(steps::resume(&client.client, &handle, step));
            let resumed = state.ending.run_until_cancelled(resuming).await;
            match resumed.unwrap_or_else(|| Err(closed_during_wait())) {
                Ok(grant) => {
                    let grant = state.grant.get_or_init(|| grant);
                    client.mailbox.post(granted, Ok(String::new()));
                    state.ending.run_until_cancelled(grant.lost()).await;
                    client.mailbox.post(lost, Ok(String::new()));
                    steps::leave(grant).await;
                }
                Err(error) => {
                    client.mailbox.post(granted, Err(error));
                    client.mailbox.post(lost, Ok(String::new()));
                }
            }
            client.mailbox.post(closed, Ok(String::new()));
        });
        Ok(())
    }

    fn state(&self) -> Result<&Arc<SharedNativeLease>, ErrorDetail> {
        Ok(&self.0.get()?.0)
    }

    pub(crate) fn grant(&self) -> Result<&Grant, ErrorDetail> {
        let grant = self.state()?.grant.get();
        grant.ok_or_else(|| ErrorDetail::usage("the scope is not granted yet"))
    }
}

/// Fails if the grant is lost.
pub(crate) fn check(grant: &Grant) -> Result<(), ErrorDetail> {
    let Some(loss) = grant.loss() else {
        return Ok(());
    };
    Err(match grant.check() {
        Err(error) if error.reason() == Some(Reason::AttemptReplaced) => error.into(),
        Ok(()) | Err(_) => ErrorDetail::lost(grant, loss),
    })
}

fn closed_during_wait() -> ErrorDetail {
    ErrorDetail::usage("the client was closed during the wait")
}

async fn open(client: &SharedNativeClient, request: &LeaseRequest) -> Result<PendingGrant, Error> {
    let hold = |holder: Holder| {
        let acquire = client
            .client
            .hold(&request.scope, &holder, request.open.clone())
            .wait(request.wait)
            .lock_delay(request.lock_delay)
            .metadata(request.metadata.as_str())
            .audience(&request.audience)
            .signatures(request.signatures);
        match request.attempt.clone() {
            Some(attempt) => acquire.attempt(attempt).open(),
            None => acquire.open(),
        }
    };
    client.holder.open(&client.client, hold).await
}

/// Closes the session, but waits no longer than the session could have lasted anyway. That is a
/// whole TTL, since a call whose answer was lost may just have renewed it.
async fn close(session: Session, ttl: Duration) -> Result<(), Error> {
    let left = session.loss().map_or(ttl, |_| Duration::ZERO);
    let closing = tokio::spawn(async move { session.close().await });
    match timeout(left, closing).await {
        Ok(Ok(closed)) => closed.map(drop),
        Ok(Err(_)) | Err(_) => Ok(()),
    }
}
