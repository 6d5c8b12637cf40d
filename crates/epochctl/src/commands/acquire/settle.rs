//! Makes "not acquired" true.
//!
//! A retry can be refused while the first attempt is still on its way. That attempt would get the scope once
//! it is free, and the session would hold it without its owner's knowledge.

use epoch_client::{Client, Error};
use epoch_core::Reason;
use epoch_proto::v1;

use crate::escape::shell_word;
use crate::exit::{CliError, CliResult};
use crate::output::{remark, remark_if_unknown};

/// An acquire of which several attempts may have been sent.
pub(super) struct SentAcquire<'a> {
    pub(super) client: &'a Client,
    /// Spends the request id, so that a late attempt is refused. Of several scopes, the first is enough.
    pub(super) cancel: v1::CancelWaitRequest,
    /// The user's own id must not be spent: the next invocation may repeat it.
    pub(super) is_id_given: bool,
    pub(super) has_several_scopes: bool,
}

impl SentAcquire<'_> {
    /// The command's result, given the call's. Once the id is spent, `repeat` tells what became of it.
    pub(super) async fn settle<T>(
        &self,
        result: Result<T, Error>,
        repeat: impl Future<Output = Result<T, Error>>,
    ) -> CliResult<T> {
        let refusal = match result {
            Err(error) if may_yet_be_granted(&error) => error,
            other => return other.map_err(|error| self.failure(error)),
        };
        if self.is_id_given {
            return Err(self.in_doubt(&refusal));
        }
        let settled = async {
            self.client.cancel_wait(self.cancel.clone()).await?;
            repeat.await
        };
        settled.await.map_err(|error| match error.reason() {
            Some(Reason::WaitCancelled) => refusal.into(),
            Some(Reason::EpochSuperseded) if self.has_several_scopes => {
                remark("the scopes were granted, and one has ended since. The session may still hold the others: release them, or close it");
                error.into()
            }
            // The same answers as any repeat gets once its grant or its session has ended.
            Some(Reason::EpochSuperseded | Reason::SessionExpired | Reason::IncarnationVoid) => {
                error.into()
            }
            _ => self.in_doubt(&error),
        })
    }

    fn failure(&self, error: Error) -> CliError {
        let id = self.cancel.request_id;
        match error.reason() {
            // The id is spent, whatever became of the other attempts.
            Some(Reason::WaitExpired | Reason::WaitCancelled) => error.into(),
            _ => remark_if_unknown(format!(
                "the outcome is unknown; retry with --request-id {id}"
            ))(error),
        }
    }

    fn in_doubt(&self, last: &Error) -> CliError {
        let scope = shell_word(&self.cancel.scope);
        let id = self.cancel.request_id;
        CliError::unavailable(
            format!(
                "the outcome is unknown: an unanswered attempt may be granted, although a later call \
                 failed ({last})"
            ),
            format!(
                "repeat it with --request-id {id} until it is granted. To give up, even after another \
                 refusal, run `epochctl cancel-wait {scope} --request-id {id}`, or close the session"
            ),
        )
    }
}

fn may_yet_be_granted(error: &Error) -> bool {
    use Reason::{AlreadyHeld, AlreadyWaiting, LockDelayed, ScopeHeld};
    let can_pass = matches!(
        error.reason(),
        Some(ScopeHeld | LockDelayed | AlreadyHeld | AlreadyWaiting)
    );
    can_pass && error.outcome_unknown()
}
