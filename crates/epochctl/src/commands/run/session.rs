//! The session in which `run` holds its scope.

use std::sync::Arc;
use std::time::Duration;

use epoch_client::{
    Acquire, Client, Error, Grant, Loss, NewSession, OpenOptions, PendingGrant, Session, Waitable,
    v1,
};
use epoch_core::{Holder, OpenId, Scope};
use tokio::time::{sleep, timeout};

use super::args::RunArgs;
use super::errors::not_acquired;
use super::steps;
use crate::exit::{CliError, CliResult};
use crate::handle_file::{HandleFile, PipelineState};
use crate::holder;
use crate::not_granted::{Wanted, WantedScopes};
use crate::output::remark;

/// How long releasing may take. After that, the session is left to expire.
pub(super) const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

/// How often progress is reported while waiting for the scope. A stall limit is at least 1 s.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// The session of `run`.
#[derive(Debug)]
pub(super) struct RunSession<'a> {
    client: &'a Client,
    args: &'a RunArgs,
    scopes: WantedScopes<'a>,
    kind: SessionKind<'a>,
}

#[derive(Debug)]
enum SessionKind<'a> {
    /// This process's own session. If it lapses during the wait, the client queues again.
    Own(Box<PendingGrant>),
    OpenId(OpenIdSession<'a>),
}

/// The session of `--open-id`. The worker's next process may have taken it over, or may do so later.
/// So it is never closed, but left to expire. Nor does its wait queue again after a lapse: a paused
/// process would take the scope from its successor.
#[derive(Debug)]
struct OpenIdSession<'a> {
    scope: &'a Scope,
    session: Session,
    /// Whether this process may have queued a wait for the scope. If it has not, any queued wait of
    /// this session belongs to the worker's next process.
    may_wait: bool,
}

impl<'a> RunSession<'a> {
    /// `process` is the id that the default holder has in its name.
    pub(super) async fn open(
        client: &'a Client,
        args: &'a RunArgs,
        scopes: WantedScopes<'a>,
        file: Option<Arc<HandleFile>>,
        process: u32,
    ) -> CliResult<Self> {
        if let Some(file) = &file {
            steps::check_unused(file, client, args.attempt.given()).await?;
        }
        let holder = &match &args.holder {
            Some(given) => given.clone(),
            None => holder::for_caller(client, &holder::of_process(process))
                .await
                .map_err(not_acquired)?,
        };
        let opened = match (scopes, args.open_id) {
            (WantedScopes::One(scope), Some(id)) => {
                let opened = OpenIdSession::open(client, args, scope, id, holder).await;
                opened.map(SessionKind::OpenId)
            }
            (WantedScopes::One(scope), None) => {
                let request = client.hold(scope, holder, open_options(args));
                open_own(request, args, file).await
            }
            (WantedScopes::AnyOf(set), _) => {
                let request = client.hold_any(set, holder, open_options(args));
                open_own(request, args, file).await
            }
            (WantedScopes::AllOf(_), _) => unreachable!("`run` holds one scope"),
        };
        match opened {
            Ok(kind) => Ok(Self {
                client,
                args,
                scopes,
                kind,
            }),
            Err(error) => {
                // An unanswered Open may have acquired the scope, and the client is undoing it.
                drop(timeout(RELEASE_TIMEOUT, client.finish_closes()).await);
                Err(explain(client, args, scopes, error).await)
            }
        }
    }

    pub(super) async fn acquire(&mut self) -> CliResult<Grant> {
        let acquired = match &mut self.kind {
            SessionKind::Own(pending) => pending.granted().await,
            SessionKind::OpenId(resumed) => resumed.acquire(self.client, self.args).await,
        };
        match acquired {
            Ok(grant) => Ok(grant),
            Err(error) => Err(explain(self.client, self.args, self.scopes, error).await),
        }
    }

    /// Releases the scope, or cancels the wait for it.
    pub(super) async fn release(&self, grant: Option<&Grant>) {
        let releasing = Box::pin(async {
            match (&self.kind, grant) {
                (SessionKind::OpenId(resumed), _) => resumed.release(self.client, grant).await,
                (SessionKind::Own(pending), _) if pending.session().loss().is_none() => {
                    pending.session().close().await.map(drop)
                }
                // The session has lapsed during the wait, and may have been granted the scope.
                (SessionKind::Own(_), None) => self.client.finish_closes().await,
                // `run` was killed, and a pipeline's TTL is too long to wait for. But a close would skip
                // a lock delay.
                (SessionKind::Own(pending), Some(_))
                    if pending.session().loss() == Some(Loss::Closed)
                        && self.args.detach.is_some()
                        && self.args.flags.lock_delay.is_none() =>
                {
                    let session_id = pending.session().id().to_string();
                    let closing = self.client.close(v1::CloseRequest { session_id });
                    closing.await.map(drop)
                }
                (SessionKind::Own(_), Some(_)) => Ok(()),
            }
        });
        match timeout(RELEASE_TIMEOUT, releasing).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) if error.outcome_unknown() => {
                remark(format!("the release was not confirmed: {error}"));
            }
            Ok(Err(error)) => remark(format!("the scope was not released: {error}")),
            Err(_elapsed) => {
                remark("the release was not confirmed in time; if it failed, the grant expires")
            }
        }
    }
}

impl<'a> OpenIdSession<'a> {
    async fn open(
        client: &Client,
        args: &RunArgs,
        scope: &'a Scope,
        id: OpenId,
        holder: &Holder,
    ) -> Result<Self, Error> {
        let options = open_options(args);
        let session = match args.attempt.given() {
            None => client.resume_session(id, holder, options).await?,
            Some(attempt) => client.resume_attempt(id, holder, options, attempt).await?,
        };
        Ok(Self {
            scope,
            session,
            may_wait: false,
        })
    }

    async fn acquire(&mut self, client: &Client, args: &RunArgs) -> Result<Grant, Error> {
        let session = self.session.clone();
        let acquiring = Box::pin(async {
            // The previous process may have left a wait for the scope, or a grant to supersede.
            self.cancel_waits(client).await?;
            let request = with_flags(self.session.request(self.scope), args).reissue();
            self.may_wait = true;
            let result = request.send().await;
            self.may_wait = result.as_ref().is_err_and(Error::outcome_unknown);
            result
        });
        let progressing = async {
            loop {
                session.progress();
                sleep(PROGRESS_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            acquired = acquiring => acquired,
            () = progressing => unreachable!("the loop never ends"),
        }
    }

    async fn release(&self, client: &Client, grant: Option<&Grant>) -> Result<(), Error> {
        match grant {
            _ if self.session.loss().is_some() => Ok(()),
            None if self.may_wait => self.cancel_waits(client).await,
            Some(grant) if !grant.is_lost() => grant.release().await.map(drop),
            None | Some(_) => Ok(()),
        }
    }

    async fn cancel_waits(&self, client: &Client) -> Result<(), Error> {
        let mut waits = self.session.waits().await?;
        waits.retain(|wait| wait.scope == *self.scope);
        for wait in waits {
            let request = v1::CancelWaitRequest {
                scope: wait.scope.into(),
                session_id: self.session.id().to_string(),
                request_id: wait.request_id.get(),
            };
            client.give_up_wait(request).await?;
        }
        Ok(())
    }
}

async fn open_own<Of: Waitable>(
    request: Acquire<Of, NewSession>,
    args: &RunArgs,
    file: Option<Arc<HandleFile>>,
) -> Result<SessionKind<'static>, Error> {
    let mut request = with_flags(request, args);
    if let Some(file) = file {
        request = request.before_acquire(move |session| {
            let written = file.write(PipelineState::FirstStep(session));
            written.map_err(|error| error.text())
        });
    }
    if let Some(attempt) = args.attempt.given() {
        request = request.attempt(attempt);
    }
    Ok(SessionKind::Own(Box::new(request.open().await?)))
}

fn open_options(args: &RunArgs) -> OpenOptions {
    let mut options = OpenOptions::new(args.ttl());
    options.stall_limit = args.stall_limit;
    options
}

fn with_flags<Of: Waitable, In>(request: Acquire<Of, In>, args: &RunArgs) -> Acquire<Of, In> {
    let flags = &args.flags;
    request
        .audience(&flags.audience)
        .metadata(flags.metadata.as_deref().unwrap_or_default())
        .signatures(flags.signed.signatures)
        .wait(flags.wait.unwrap_or_default())
        .lock_delay(flags.lock_delay.unwrap_or_default())
}

async fn explain(
    client: &Client,
    args: &RunArgs,
    scopes: WantedScopes<'_>,
    error: Error,
) -> CliError {
    let wanted = Wanted {
        scopes,
        wait: args.flags.wait,
        has_request_id: false,
    };
    Box::pin(wanted.explain(client, not_acquired(error))).await
}
