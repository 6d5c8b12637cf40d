//! A lease holds one grant in a session of its own, from the acquire until the session is closed.
//!
//! Because each grant has its own session, two `with` blocks of one process queue for a scope just
//! as two processes do. Closing the session undoes both a wait and a grant, wherever the caller was
//! interrupted. A lease that resumes a detached grant shares that grant's session, and never closes
//! it.
//!
//! The leases of one `grant_all` share a session too. Each releases its own grant, except that the
//! last one closes the session.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use epoch_client::{Error, ErrorKind, Grant, GrantHandle, Session, Step};
use epoch_core::{HolderKey, Reason, Task};
use futures::future::{join_all, select_all};
use pyo3::prelude::*;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::acquire::{LeaseRequest, Pending};
use crate::cluster::SharedNativeClient;
use crate::error::ErrorDetail;
use crate::per_process::PerProcess;
use crate::runtime::{Mailbox, Ticket};
use crate::steps;

/// How long an interrupted `with` block still waits for the answer to its request to open a
/// session. That request may have acquired the scope, which should be free when the block ends.
const OPEN_GRACE: Duration = Duration::from_secs(1);
/// The answer to the last ticket if it is unknown whether a session was opened.
const IN_DOUBT: &str = "in doubt";

/// A lease's three tickets. They are answered in this order: the scope is granted or refused, the
/// grant ends, the session is closed. An acquire answers the first ticket with the granted scope.
/// The answer to the last ticket is empty, or [`IN_DOUBT`] if a cleanup may still be running.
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
    /// Whether Python has got the grant's handle.
    has_handle: AtomicBool,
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
        let handle = self.grant()?.handle().map_err(ErrorDetail::usage)?;
        self.state()?.has_handle.store(true, Ordering::Relaxed);
        Ok(handle.to_string())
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

/// Starts the task that acquires a grant for each lease, and ends the grants and their session.
pub(crate) fn acquire<'a>(
    client: Arc<SharedNativeClient>,
    mut request: LeaseRequest,
    leases: impl Iterator<Item = (&'a NativeLease, Tickets)>,
) -> Result<(), ErrorDetail> {
    let leases = leases.map(|(lease, tickets)| Ok((Arc::clone(lease.state()?), tickets)));
    let leases: Vec<_> = leases.collect::<Result<_, ErrorDetail>>()?;
    let (first, _) = leases
        .first()
        .ok_or_else(|| ErrorDetail::usage("give a scope"))?;
    request.open.holder_key = first.key.as_ref().map(HolderKey::thumbprint);
    client.runtime.clone().spawn(async move {
        let Some(grants) = Box::pin(grants_for(&client, &request, &leases)).await else {
            return;
        };
        let left = AtomicUsize::new(leases.len());
        let holds = leases.iter().zip(grants).map(|((state, tickets), grant)| {
            state.hold(&client.mailbox, grant, *tickets, &left, request.open.ttl)
        });
        join_all(holds).await;
    });
    Ok(())
}

/// Acquires the leases' grants. If that fails, or a lease ends first, this closes the session,
/// answers all tickets, and returns `None`.
async fn grants_for(
    client: &SharedNativeClient,
    request: &LeaseRequest,
    leases: &[(Arc<SharedNativeLease>, Tickets)],
) -> Option<Vec<Grant>> {
    let mut pending = None;
    let mut opening = Box::pin(request.open(client));
    let mut is_opening = false;
    let mut is_unanswered = false;
    let acquiring = Box::pin(async {
        is_opening = true;
        let opened = opening.as_mut().await;
        is_opening = false;
        is_unanswered = opened.as_ref().is_err_and(Error::outcome_unknown);
        pending.insert(opened?).granted().await
    });
    let endings = leases.iter().map(|(state, _)| state.ending.cancelled());
    let error = tokio::select! {
        biased;
        _ = select_all(endings.map(Box::pin)) => closed_during_wait(),
        acquired = acquiring => match acquired {
            Ok(grants) => return Some(grants),
            Err(error) => error.into(),
        },
    };
    for (state, Tickets(granted, lost, _)) in leases {
        client.mailbox.post(*granted, Err(error.clone()));
        state.announce_end(&client.mailbox, *lost);
    }
    if is_opening && let Ok(Ok(opened)) = timeout(OPEN_GRACE, opening).await {
        pending = Some(opened);
    }
    let result = match pending.as_ref().map(Pending::session) {
        Some(session) => {
            // The wait may have sent the request that opens a lost session's successor.
            let text = session.loss().map_or("", |_| IN_DOUBT);
            close(session, request.open.ttl).await.map(|()| text)
        }
        None if is_opening || is_unanswered => Ok(IN_DOUBT),
        None => Ok(""),
    };
    let result = result.map(str::to_owned).map_err(ErrorDetail::from);
    for (_, Tickets(_, _, closed)) in leases {
        client.mailbox.post(*closed, result.clone());
    }
    None
}

impl SharedNativeLease {
    /// Holds the grant until it is lost or the lease ends. `left` counts the leases of the session
    /// that have not come so far.
    async fn hold(
        &self,
        mailbox: &Mailbox,
        grant: Grant,
        Tickets(granted, lost, closed): Tickets,
        left: &AtomicUsize,
        ttl: Duration,
    ) {
        let grant = self.grant.get_or_init(|| grant);
        mailbox.post(granted, Ok(grant.scope().to_string()));
        self.ending.run_until_cancelled(grant.lost()).await;
        self.announce_end(mailbox, lost);
        let is_last = left.fetch_sub(1, Ordering::Relaxed) == 1;
        let result = Box::pin(self.give_back(grant, is_last, ttl)).await;
        let result = result.map(|()| String::new());
        mailbox.post(closed, result.map_err(ErrorDetail::from));
    }

    fn announce_end(&self, mailbox: &Mailbox, lost: Ticket) {
        if self.ending.is_cancelled() {
            // Python has ended the lease, and has signalled the loss itself.
            mailbox.post_quietly(lost, Ok(String::new()));
        } else {
            mailbox.post(lost, Ok(String::new()));
        }
    }

    async fn give_back(&self, grant: &Grant, is_last: bool, ttl: Duration) -> Result<(), Error> {
        let session = grant.session();
        match self.fate.get() {
            Some(Fate::Detached) => steps::leave(grant).await,
            Some(Fate::LeftToExpire) => session.leave_to_expire(),
            // Another worker may have resumed the handle already, and a close would end its grant.
            // A release names this lease's epoch, so it cannot.
            _ if self.has_handle.load(Ordering::Relaxed) => match release(grant, ttl).await {
                Ok(true) => close(session, ttl).await?,
                unreleased => {
                    session.leave_to_expire();
                    unreleased?;
                }
            },
            _ if is_last => close(session, ttl).await?,
            _ => drop(release(grant, ttl).await?),
        }
        Ok(())
    }
}

/// Releases the grant, and returns whether it was still held. It waits no longer than `close`.
async fn release(grant: &Grant, ttl: Duration) -> Result<bool, Error> {
    match timeout(ttl, grant.release()).await {
        Ok(Ok(was_held)) => Ok(was_held),
        Ok(Err(error)) if matches!(error.kind(), ErrorKind::Unavailable(_)) => Err(error),
        // The grant or its session had ended.
        Ok(Err(_)) | Err(_) => Ok(false),
    }
}

/// Closes the session, but waits no longer than the session could have lasted anyway. That is a
/// whole TTL, since a call whose answer was lost may just have renewed it.
async fn close(session: &Session, ttl: Duration) -> Result<(), Error> {
    let left = session.loss().map_or(ttl, |_| Duration::ZERO);
    let session = session.clone();
    let closing = tokio::spawn(async move { session.close().await });
    match timeout(left, closing).await {
        Ok(Ok(closed)) => closed.map(drop),
        Ok(Err(_)) | Err(_) => Ok(()),
    }
}
