//! The session in which `run` holds its scope.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use epoch_client::{Client, Error, Grant, OpenOptions, Session, v1};
use epoch_core::Scope;
use tokio::time::{sleep, timeout};

use super::args::RunArgs;
use super::errors::not_acquired;
use crate::exit::CliResult;
use crate::holder;
use crate::not_granted::Wanted;
use crate::output::remark;

/// How long releasing may take. After that, the session is left to expire.
pub(super) const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

/// How often progress is reported while waiting for the scope. A stall limit is at least 1 s.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// The session of `run`. With `--open-id`, the worker's next process may have taken the session over,
/// or may do so later. So a session with an open id is never closed, but left to expire.
#[derive(Debug)]
pub(super) struct RunSession<'a> {
    client: &'a Client,
    args: &'a RunArgs,
    scope: &'a Scope,
    session: Session,
    /// Whether this process may have queued a wait for the scope. If it has not, any queued wait of
    /// this session belongs to the worker's next process.
    may_wait: AtomicBool,
}

impl<'a> RunSession<'a> {
    pub(super) async fn open(
        client: &'a Client,
        args: &'a RunArgs,
        scope: &'a Scope,
    ) -> CliResult<Self> {
        let mut options = OpenOptions::new(args.ttl());
        options.stall_limit = args.stall_limit;
        let holder = &match &args.holder {
            Some(given) => given.clone(),
            None => holder::for_caller(client, &holder::of_this_process())
                .await
                .map_err(not_acquired)?,
        };
        let opened = match (args.open_id, args.attempt.given()) {
            (None, None) => client.open_session_with(holder, options).await,
            (None, Some(attempt)) => client.open_attempt(holder, options, attempt).await,
            (Some(id), None) => client.resume_session(id, holder, options).await,
            (Some(id), Some(attempt)) => client.resume_attempt(id, holder, options, attempt).await,
        };
        Ok(Self {
            client,
            args,
            scope,
            session: opened.map_err(not_acquired)?,
            may_wait: AtomicBool::new(false),
        })
    }

    pub(super) async fn acquire(&self) -> CliResult<Grant> {
        let acquiring = Box::pin(async {
            if self.args.open_id.is_some() {
                // The previous process may have left a wait for the scope.
                self.cancel_waits().await?;
            }
            self.request().await
        });
        let progressing = async {
            loop {
                self.session.progress();
                sleep(PROGRESS_INTERVAL).await;
            }
        };
        let acquired = tokio::select! {
            biased;
            acquired = acquiring => acquired,
            () = progressing => unreachable!("the loop never ends"),
        };
        let wanted = Wanted {
            scopes: std::slice::from_ref(self.scope),
            wait: self.args.flags.wait,
            has_request_id: false,
        };
        match acquired {
            Ok(grant) => Ok(grant),
            Err(error) => Err(Box::pin(wanted.explain(self.client, not_acquired(error))).await),
        }
    }

    async fn request(&self) -> Result<Grant, Error> {
        let flags = &self.args.flags;
        let mut request = self
            .session
            .request(self.scope)
            .audience(&flags.audience)
            .metadata(flags.metadata.as_str())
            .signatures(flags.signed.signatures);
        if let Some(wait) = flags.wait {
            request = request.wait(wait);
        }
        if let Some(lock_delay) = flags.lock_delay {
            request = request.lock_delay(lock_delay);
        }
        if self.args.open_id.is_some() {
            // Supersede the previous process's grant, if there is one.
            request = request.reissue();
        }
        self.may_wait.store(true, Ordering::Relaxed);
        let result = request.send().await;
        let is_unknown = result.as_ref().is_err_and(Error::outcome_unknown);
        self.may_wait.store(is_unknown, Ordering::Relaxed);
        result
    }

    /// Releases the scope, or cancels the wait for it.
    pub(super) async fn release(&self, grant: Option<&Grant>) {
        if self.session.loss().is_some() {
            return;
        }
        let releasing = Box::pin(async {
            match (self.args.open_id, grant) {
                (None, _) => self.session.close().await.map(drop),
                (Some(_), None) if self.may_wait.load(Ordering::Relaxed) => {
                    self.cancel_waits().await
                }
                (Some(_), None) => Ok(()),
                (Some(_), Some(grant)) if grant.is_lost() => Ok(()),
                (Some(_), Some(grant)) => grant.release().await.map(drop),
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

    async fn cancel_waits(&self) -> Result<(), Error> {
        let mut waits = self.session.waits().await?;
        waits.retain(|wait| wait.scope == *self.scope);
        for wait in waits {
            let request = v1::CancelWaitRequest {
                scope: wait.scope.into(),
                session_id: self.session.id().to_string(),
                request_id: wait.request_id.get(),
            };
            self.client.give_up_wait(request).await?;
        }
        Ok(())
    }
}
