//! Ensures that a scope is not granted after `acquire` has reported a refusal.
//!
//! A retry can be refused while the first try is still on its way. That try would get the scope once
//! it is free, and the session would hold it without its owner's knowledge.

use epoch_client::{Client, Error};
use epoch_core::Reason;
use epoch_proto::v1;

use crate::escape::shell_word;
use crate::exit::{CliError, CliResult};
use crate::not_granted::{Wanted, WantedScopes};
use crate::output::{remark, remark_if_unknown};

/// An acquire of which several tries may have been sent.
pub(super) struct SentAcquire<'a> {
    pub(super) client: &'a Client,
    /// The request that cancels the acquire's request id, so that the cluster refuses a try that
    /// arrives late. For an acquire of several scopes, cancelling the first scope's id is enough.
    pub(super) cancel: v1::CancelWaitRequest,
    pub(super) wanted: Wanted<'a>,
}

impl SentAcquire<'_> {
    /// Turns the call's `result` into the command's result. If an earlier try may still be granted,
    /// this cancels the request id, and then awaits `repeat`, the same request again, to learn the
    /// outcome.
    pub(super) async fn settle<T>(
        &self,
        result: Result<T, Error>,
        repeat: impl Future<Output = Result<T, Error>>,
    ) -> CliResult<T> {
        match self.outcome(result, repeat).await {
            Ok(granted) => Ok(granted),
            Err(error) => Err(Box::pin(self.wanted.explain(self.client, error)).await),
        }
    }

    async fn outcome<T>(
        &self,
        result: Result<T, Error>,
        repeat: impl Future<Output = Result<T, Error>>,
    ) -> CliResult<T> {
        let refusal = match result {
            Err(error) if may_yet_be_granted(&error) => error,
            other => return other.map_err(|error| self.failure(error)),
        };
        // An id that the user gave must not be cancelled: the next invocation may repeat it.
        if self.wanted.has_request_id {
            return Err(self.in_doubt(&refusal));
        }
        let settled = async {
            self.client.cancel_wait(self.cancel.clone()).await?;
            repeat.await
        };
        settled.await.map_err(|error| match error.reason() {
            Some(Reason::WaitCancelled) => refusal.into(),
            Some(Reason::EpochSuperseded) if matches!(self.wanted.scopes, WantedScopes::AllOf(_)) => {
                remark("the scopes were granted, and one has ended since. The session may still hold the others: release them, or close it");
                error.into()
            }
            // These refusals mean that the grant or the session has ended. Every other try would
            // get the same answer, so the outcome is known.
            Some(Reason::EpochSuperseded | Reason::SessionExpired | Reason::IncarnationVoid) => {
                error.into()
            }
            _ => self.in_doubt(&error),
        })
    }

    fn failure(&self, error: Error) -> CliError {
        let id = self.cancel.request_id;
        match error.reason() {
            // The request id can no longer be granted, whatever became of the other tries.
            Some(Reason::WaitExpired | Reason::WaitCancelled) => error.into(),
            _ => remark_if_unknown(format!(
                "the outcome is unknown; retry with --request-id {id}"
            ))(error),
        }
    }

    fn in_doubt(&self, last: &Error) -> CliError {
        let cancel = cancel_command(&self.cancel);
        let id = self.cancel.request_id;
        CliError::unavailable(
            format!(
                "the outcome is unknown: an unanswered request may still be granted, although a later call \
                 failed ({last})"
            ),
            format!(
                "repeat it with --request-id {id} until it is granted. To give up, even after another \
                 refusal, run `{cancel}`, or close the session"
            ),
        )
    }
}

/// The command line that sends `request`, without the secret session id.
pub(super) fn cancel_command(request: &v1::CancelWaitRequest) -> String {
    let scope = match request.scope.as_str() {
        "" => "--any".to_owned(),
        scope => shell_word(scope),
    };
    format!(
        "epochctl cancel-wait {scope} --request-id {}",
        request.request_id
    )
}

fn may_yet_be_granted(error: &Error) -> bool {
    use Reason::{AlreadyHeld, AlreadyWaiting, LockDelayed, ScopeHeld};
    let can_pass = matches!(
        error.reason(),
        Some(ScopeHeld | LockDelayed | AlreadyHeld | AlreadyWaiting)
    );
    can_pass && error.outcome_unknown()
}
