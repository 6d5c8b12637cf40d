//! Finds out whether a higher attempt of a task has begun.
//!
//! In the answers to its own calls, a replaced session looks like an expired one. Only reading its
//! task's state distinguishes the two.

use std::time::Duration;

use epoch_core::{AttemptNumber, Reason, TaskAttempt};
use epoch_proto::v1;
use tokio::time::timeout;

use super::Client;
use crate::error::Error;

/// How long an error may be delayed while the client looks up its cause: the length of one leader
/// election.
const EXPLAIN_WITHIN: Duration = Duration::from_secs(3);

impl Client {
    /// Returns the task's highest attempt, if that is above `attempt`. The read is linearizable,
    /// and needs no session. It sees the tasks of this client's principal, while the cluster
    /// remembers them.
    pub async fn replaced_by(&self, attempt: &TaskAttempt) -> Result<Option<AttemptNumber>, Error> {
        let request = v1::GetTaskRequest {
            task: attempt.task.to_string(),
            principal: None,
        };
        let highest = self.get_task(request).await?.attempt;
        let higher = (highest > attempt.number.get()).then(|| AttemptNumber::new(highest));
        higher
            .transpose()
            .map_err(|fault| Error::malformed("GetTask", fault))
    }

    /// Turns an error that a replacement has caused into `ATTEMPT_REPLACED`. If the cluster cannot
    /// be asked, the error stays as it is.
    pub(crate) async fn explain_replacement<T>(
        &self,
        attempt: Option<&TaskAttempt>,
        result: Result<T, Error>,
    ) -> Result<T, Error> {
        let (error, attempt) = match (result, attempt) {
            (Err(error), Some(attempt)) => (error, attempt),
            (result, _) => return result,
        };
        let by = match error.reason() {
            Some(Reason::SessionExpired | Reason::WaitCancelled | Reason::EpochSuperseded) => {
                let answer = timeout(EXPLAIN_WITHIN, Box::pin(self.replaced_by(attempt))).await;
                answer.ok().and_then(Result::ok).flatten()
            }
            _ => error.replaced_by(),
        };
        Err(by.map_or(error, |by| Error::replaced(attempt, by)))
    }
}
