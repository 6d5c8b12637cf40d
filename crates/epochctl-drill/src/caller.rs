//! Makes and records calls as a well-behaved client: it uses the client library with its default
//! deadline.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use epoch_client::{Client, Error, ErrorKind, TrustFollower, v1};
use epoch_core::{
    Certificate, Epoch, GrantHash, Incarnation, Reason, RequestId, Scope, SessionId, TaskAttempt,
};
use epoch_lab::{Answer, Call, Event, Request};
use epoch_proto::duration;
use parking_lot::Mutex;
use tokio_util::task::TaskTracker;

use crate::recorder::Recorder;

/// How often the client makes a call that gets no answer, before it gives up.
const CALLS_MAX: usize = 3;

#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) client: Client,
    pub(crate) trust: TrustFollower,
    pub(crate) log: Recorder,
    pub(crate) holder: String,
    /// The sessions that this caller and its clones have opened and not closed.
    pub(crate) open: Arc<Mutex<BTreeSet<SessionId>>>,
    /// The opens that are under way.
    pub(crate) opening: TaskTracker,
}

/// A session. Only [`Self::keepalive`] renews it.
#[derive(Clone)]
pub(crate) struct RecordedSession {
    caller: Caller,
    pub(crate) id: SessionId,
    ttl_ms: u64,
}

/// A grant, as the cluster answered it.
#[derive(Debug, Clone)]
pub(crate) struct HeldGrant {
    pub(crate) scope: Scope,
    pub(crate) epoch: Epoch,
    pub(crate) incarnation: Incarnation,
    pub(crate) certificate: String,
}

/// If `error` is a refusal by the cluster, returns the refusal's reason.
pub(crate) fn refusal(error: &anyhow::Error) -> Option<Reason> {
    match error.downcast_ref::<Error>()?.kind() {
        ErrorKind::Refused(reason) => Some(reason),
        _ => None,
    }
}

/// Whether the failed call may have taken effect, or still may.
pub(crate) fn is_outcome_unknown(error: &anyhow::Error) -> bool {
    error.downcast_ref().is_some_and(Error::outcome_unknown)
}

pub(crate) fn position(position: Option<v1::Position>) -> Result<epoch_core::Position> {
    let position = position.context("a grant has no position")?;
    Ok(epoch_core::Position {
        group: position.group,
        term: position.term,
        leader: position.leader,
        index: position.index,
        offset: position.offset,
    })
}

fn answer_of(error: &Error) -> Answer {
    match error.kind() {
        ErrorKind::Refused(reason) => Answer::Refused {
            reason: reason.to_string(),
        },
        _ if error.outcome_unknown() => Answer::Unknown {
            error: error.to_string(),
        },
        _ => Answer::Failed {
            error: error.to_string(),
        },
    }
}

impl Caller {
    /// Closes the sessions that are still open, with their grants and waits.
    pub(crate) async fn close_all(&self) -> Result<()> {
        self.opening.close();
        self.opening.wait().await;
        let session = |id: &SessionId| RecordedSession {
            caller: self.clone(),
            id: *id,
            ttl_ms: 0,
        };
        let open: Vec<_> = self.open.lock().iter().map(session).collect();
        futures::future::try_join_all(open.iter().map(RecordedSession::close)).await?;
        Ok(())
    }

    pub(crate) async fn open(&self, ttl: Duration) -> Result<RecordedSession> {
        self.open_as(ttl, None).await
    }

    /// Opens a session in a separate task, because a cancelled open would leave a session whose id
    /// nobody knows.
    pub(crate) async fn open_as(
        &self,
        ttl: Duration,
        attempt: Option<TaskAttempt>,
    ) -> Result<RecordedSession> {
        let caller = self.clone();
        self.opening
            .spawn(async move { caller.open_now(ttl, attempt).await })
            .await?
    }

    async fn open_now(
        &self,
        ttl: Duration,
        attempt: Option<TaskAttempt>,
    ) -> Result<RecordedSession> {
        let (task, attempt) = attempt
            .map(|attempt| (attempt.task, attempt.number))
            .unzip();
        let ttl_ms = duration::ceil_ms(ttl);
        let sent_us = self.log.now_us();
        let request = v1::OpenRequest {
            holder: self.holder.clone(),
            ttl: Some(duration::from_ms(ttl_ms)),
            task: task.clone().map(String::from),
            attempt: attempt.map(u64::from),
            ..v1::OpenRequest::default()
        };
        let record = |id: Option<&SessionId>, answer| {
            let session = id.map(SessionId::hash);
            let request = Request::Open {
                ttl_ms,
                task: task.clone(),
                attempt,
            };
            self.log.record(Event::Call(Call {
                sent_us,
                session,
                request,
                answer,
            }));
        };
        let opened = self.client.open(request).await;
        let id = opened
            .inspect_err(|error| record(None, answer_of(error)))?
            .session_id
            .parse()?;
        record(Some(&id), Answer::Ok);
        self.open.lock().insert(id);
        Ok(RecordedSession {
            caller: self.clone(),
            id,
            ttl_ms,
        })
    }
}

impl RecordedSession {
    pub(crate) fn record(&self, sent_us: u64, request: Request, answer: Answer) {
        let session = Some(self.id.hash());
        self.caller.log.record(Event::Call(Call {
            sent_us,
            session,
            request,
            answer,
        }));
    }

    /// Repeats a call until it gets an answer, at most [`CALLS_MAX`] times, and records every call
    /// that fails. On success, returns the time when the successful call was sent, and its reply.
    async fn call<T, F>(&self, request: &Request, call: impl Fn() -> F) -> Result<(u64, T)>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let mut calls = 0;
        loop {
            let sent_us = self.caller.log.now_us();
            let error = match call().await {
                Ok(reply) => return Ok((sent_us, reply)),
                Err(error) => error,
            };
            self.record(sent_us, request.clone(), answer_of(&error));
            calls += 1;
            if calls == CALLS_MAX || !matches!(error.kind(), ErrorKind::Unavailable(_)) {
                return Err(error.into());
            }
        }
    }

    async fn call_plainly<T, F>(&self, request: Request, call: impl Fn() -> F) -> Result<()>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let (sent_us, _reply) = self.call(&request, call).await?;
        self.record(sent_us, request, Answer::Ok);
        Ok(())
    }

    pub(crate) async fn keepalive(&self) -> Result<()> {
        let request = v1::KeepAliveRequest {
            session_id: self.id.to_string(),
            ..v1::KeepAliveRequest::default()
        };
        let call = || self.caller.client.keepalive(request.clone());
        self.call_plainly(
            Request::Keepalive {
                ttl_ms: self.ttl_ms,
            },
            call,
        )
        .await
    }

    pub(crate) async fn close(&self) -> Result<()> {
        let call = || {
            self.caller.client.close(v1::CloseRequest {
                session_id: self.id.to_string(),
            })
        };
        self.call_plainly(Request::Close, call).await?;
        self.caller.open.lock().remove(&self.id);
        Ok(())
    }

    /// Releases a grant. `EPOCH_SUPERSEDED` counts as success: an earlier try may have released the
    /// grant, and another client may hold the scope by now.
    pub(crate) async fn release(&self, grant: &HeldGrant) -> Result<()> {
        let scope = grant.scope.clone();
        let epoch = grant.epoch;
        let request = v1::ReleaseRequest {
            scope: scope.to_string(),
            epoch: epoch.get(),
            session_id: self.id.to_string(),
        };
        let call = || self.caller.client.release(request.clone());
        match self
            .call_plainly(Request::Release { scope, epoch }, call)
            .await
        {
            Err(error) if refusal(&error) == Some(Reason::EpochSuperseded) => Ok(()),
            result => result,
        }
    }

    pub(crate) async fn acquire(
        &self,
        scope: &Scope,
        request_id: u64,
        wait: Option<Duration>,
    ) -> Result<HeldGrant> {
        self.acquire_with(scope, request_id, wait, None).await
    }

    /// Acquires the scope of an earlier grant, and shows the cluster that grant's certificate.
    pub(crate) async fn acquire_showing(
        &self,
        seen: &HeldGrant,
        request_id: u64,
    ) -> Result<HeldGrant> {
        self.acquire_with(
            &seen.scope,
            request_id,
            None,
            Some(seen.certificate.clone()),
        )
        .await
    }

    async fn acquire_with(
        &self,
        scope: &Scope,
        request_id: u64,
        wait: Option<Duration>,
        seen: Option<String>,
    ) -> Result<HeldGrant> {
        let sent = v1::AcquireRequest {
            scope: scope.to_string(),
            session_id: self.id.to_string(),
            request_id,
            wait: wait.map(|wait| duration::from_ms(duration::ceil_ms(wait))),
            seen,
            // All sessions share one holder name. The metadata distinguishes them in the history of
            // grants.
            metadata: self.id.hash().to_string(),
            ..v1::AcquireRequest::default()
        };
        let request_id = RequestId::new(request_id)?;
        let request = Request::Acquire {
            scope: scope.clone(),
            request_id,
            waits: wait.is_some(),
        };
        let (sent_us, grant) = self
            .call(&request, || self.caller.client.acquire(sent.clone()))
            .await?;
        let incarnation = grant.incarnation.parse()?;
        let epoch = Epoch::new(grant.epoch)?;
        let verified = self
            .caller
            .trust
            .verify(&grant.certificate, epoch_os::clock::unix_ms())
            .await;
        let answered = position(grant.position)?;
        let position = verified
            .as_ref()
            .map_or(answered, |certificate| certificate.claims().position());
        let compare = |certificate: &Certificate| {
            let named = (
                certificate.scope(),
                certificate.incarnation(),
                certificate.epoch(),
            );
            ensure!(
                named == (scope, incarnation, epoch),
                "it names another scope or epoch"
            );
            let holder = certificate
                .grant()
                .map(|grant| (grant.holder.as_str(), grant.hash));
            let own = (
                self.caller.holder.as_str(),
                GrantHash::of(&self.id, Some(request_id)),
            );
            ensure!(holder == Some(own), "it names another holder or request");
            Ok(())
        };
        let fault = verified
            .map_err(anyhow::Error::from)
            .and_then(|certificate| compare(&certificate))
            .err();
        let certificate_fault = fault.map(|fault| format!("{fault:#}"));
        self.record(
            sent_us,
            request,
            Answer::Granted {
                incarnation,
                epoch,
                position,
                certificate_fault,
            },
        );
        Ok(HeldGrant {
            scope: scope.clone(),
            epoch,
            incarnation,
            certificate: grant.certificate,
        })
    }
}
