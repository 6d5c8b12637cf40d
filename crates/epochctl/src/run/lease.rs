//! The session in which a command's scope is held.

use std::time::Duration;

use epoch_client::{Client, Error, Grant, OpenOptions, Session, v1};
use epoch_core::Reason;
use tokio::time::{sleep, timeout};

use crate::args::Run;
use crate::exit::{Failure, RUN_FAILED};
use crate::output::Output;

/// How long it may take to give back what the session has; then that expires.
pub(super) const GIVE_BACK_TIMEOUT: Duration = Duration::from_secs(3);

/// How often the session is told of progress while it waits for the scope: its stall limit, if it
/// has one, is 1 s at least.
const PROGRESS_EVERY: Duration = Duration::from_millis(250);

/// The session in which a command's scope is held.
///
/// One with an open id of the caller's may have been taken over by the next process, or will be. So
/// that one is left open, and expires.
#[derive(Debug)]
pub(super) struct Lease<'a> {
    client: &'a Client,
    command: &'a Run,
    session: Session,
}

impl<'a> Lease<'a> {
    pub(super) async fn open(client: &'a Client, command: &'a Run) -> Result<Self, Failure> {
        let mut options = OpenOptions::new(command.ttl);
        options.stall_limit = command.stall_limit;
        let holder = &command.holder;
        let opened = match command.open_id {
            None => client.open_session_with(holder, options).await,
            Some(open_id) => client.resume_session(open_id, holder, options).await,
        };
        Ok(Self {
            client,
            command,
            session: opened.map_err(not_acquired)?,
        })
    }

    /// Takes the scope.
    pub(super) async fn acquire(&self) -> Result<Grant, Failure> {
        let acquiring = Box::pin(async {
            if self.command.open_id.is_some() {
                // The process before may have waited for the scope as well.
                self.end_waits().await?;
            }
            self.request().await
        });
        let progressing = async {
            loop {
                self.session.progress();
                sleep(PROGRESS_EVERY).await;
            }
        };
        tokio::select! {
            biased;
            grant = acquiring => grant.map_err(not_acquired),
            () = progressing => unreachable!("it goes on for ever"),
        }
    }

    async fn request(&self) -> Result<Grant, Error> {
        let terms = &self.command.terms;
        let mut request = self
            .session
            .request(&self.command.scope)
            .audience(&self.command.audience)
            .metadata(terms.metadata.as_str())
            .signatures(terms.signed.signatures);
        if let Some(wait) = terms.wait {
            request = request.wait(wait);
        }
        if let Some(lock_delay) = terms.lock_delay {
            request = request.lock_delay(lock_delay);
        }
        if self.command.open_id.is_some() {
            // What the process before still holds it holds no more.
            request = request.reissue();
        }
        request.send().await
    }

    /// Gives back the scope, or the place in its queue.
    pub(super) async fn give_back(&self, grant: Option<&Grant>, output: Output) {
        if self.session.loss().is_some() {
            return;
        }
        let giving_back = Box::pin(async {
            match (self.command.open_id, grant) {
                (None, _) => self.session.close().await.map(drop),
                (Some(_), None) => self.end_waits().await,
                (Some(_), Some(grant)) if grant.is_lost() => Ok(()),
                (Some(_), Some(grant)) => grant.release().await.map(drop),
            }
        });
        match timeout(GIVE_BACK_TIMEOUT, giving_back).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => output.note(&format!("the scope was not given back: {error}")),
            Err(_elapsed) => output.note("the scope was not given back in time, and expires"),
        }
    }

    /// Ends the session's waits for the scope.
    async fn end_waits(&self) -> Result<(), Error> {
        let mut waits = self.session.waits().await?;
        waits.retain(|wait| wait.scope == self.command.scope);
        for wait in waits {
            let request = v1::CancelWaitRequest {
                scope: wait.scope.as_str().to_owned(),
                session_id: self.session.id().to_string(),
                request_id: wait.request_id.get(),
            };
            self.client.give_up_wait(request).await?;
        }
        Ok(())
    }
}

fn not_acquired(error: Error) -> Failure {
    let reason = error.reason();
    let next_step = match reason {
        // The session's end undoes whatever an unanswered call did: the caller has no ids to retry with.
        Some(reason) if error.outcome_unknown() || reason == Reason::SessionExpired => {
            Some("check that a majority of the nodes runs, then run it again")
        }
        Some(Reason::WaitExpired) => Some("run it again, with a longer --wait"),
        Some(Reason::RequestIdReused) => Some(
            "give the --holder, --ttl and --stall-limit that the session of this --open-id was \
             opened with, or wait until it has expired",
        ),
        Some(_) | None => None,
    };
    let failure = Failure::from(error).with_code(RUN_FAILED);
    match next_step {
        Some(next_step) => Failure {
            next_step: next_step.to_owned(),
            ..failure
        },
        None => failure,
    }
}
