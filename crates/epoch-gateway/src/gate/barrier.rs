//! Barriers: actions that raise the fence and wait for earlier calls, but send nothing.
//!
//! **Invariant:** once a barrier has succeeded, no call of a lower epoch can begin in its scope, and
//! none is open, except a doubt that [awaits this caller's retry](Gate::awaits_retry). So no
//! predecessor changes what the holder reads afterwards. Without a barrier, a holder could read
//! "mail not sent yet", its predecessor's mail could pass after that, and the holder would send a
//! second one.
//!
//! So a read that has a certificate passes a barrier first.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use epoch_core::{Certificate, Fence, IntentId, Scope};
use epoch_guard::ledger::{CallRecord, Entry};
use parking_lot::Mutex;

use super::verify::verify;
use super::{Action, Credentials, Failure, Gate, Passed};
use crate::refusal::Result;

/// The expected revision of a caller whose grant has ended. No scope reaches it.
const REVISION_UNREACHABLE: &str = "9007199254740991";
/// The most scopes in [`Readers`]. Forgetting a scope costs its holder one more barrier.
const READERS_MAX: usize = 16_384;

/// The grants whose barrier is in place, so that their reads need no commit.
///
/// A successor at another gateway goes unnoticed here, which is harmless: the replaced holder might
/// as well have read just before the handover, and the ledger refuses its writes.
#[derive(Default)]
pub(super) struct Readers(Mutex<BTreeMap<Scope, Fence>>);

impl Readers {
    fn has(&self, certificate: &Certificate) -> bool {
        self.0.lock().get(certificate.scope()) == Some(certificate.fence())
    }

    pub(super) fn add(&self, certificate: &Certificate) {
        let mut readers = self.0.lock();
        if readers.len() >= READERS_MAX {
            readers.clear();
        }
        readers.insert(certificate.scope().clone(), certificate.fence().clone());
    }

    /// Forgets the scope's reader, unless it is this certificate's grant.
    pub(super) fn remove_other(&self, certificate: &Certificate) {
        if !self.has(certificate) {
            self.0.lock().remove(certificate.scope());
        }
    }
}

/// The end of the summary of a task's call, if only a retry of the task may be able to resolve it.
pub(crate) fn task_mark(task: &IntentId) -> String {
    format!(" for {}", task.as_str())
}

impl Gate {
    pub(crate) async fn barrier<A: Send + 'static>(
        self: &Arc<Self>,
        credentials: Credentials,
        wait: Duration,
    ) -> Result<Passed<A>> {
        // A barrier has no call, so it gets no permit, and this never runs.
        let never_sent = |_| async { Err(Failure::NotSent(String::new())) };
        Arc::clone(self)
            .pass(Action::barrier(credentials, wait), never_sent)
            .await
    }

    /// Succeeds if the caller may read. A caller without a grant always may, and so may one that
    /// says that it writes no more.
    pub(crate) async fn admit_read(
        self: &Arc<Self>,
        credentials: Credentials,
        wait: Duration,
    ) -> Result<()> {
        let has_ended = credentials.expected_revision.as_deref() == Some(REVISION_UNREACHABLE);
        if credentials.certificate.is_none() || has_ended {
            return Ok(());
        }
        let barrier = Action::barrier(credentials, wait);
        let verified = verify(&*self.cluster, &barrier).await;
        if verified.is_ok_and(|entry| self.readers.has(&entry.certificate)) {
            return Ok(());
        }
        self.barrier::<()>(barrier.credentials, wait)
            .await
            .map(drop)
    }

    /// Whether a barrier may pass the open calls of its scope, because they are all in doubt, and
    /// one of them awaits a retry of the caller's own task.
    ///
    /// After a gateway has stopped, only that retry brings the request that `idempotent_for` sends
    /// again, or the credentials that a check needs. Its own barrier would block it for ever. The
    /// other calls ran side by side with the task's, and each of them still blocks every new write.
    pub(super) async fn awaits_retry(&self, barrier: &Action, entry: &Entry) -> Result<bool> {
        let Some(task) = barrier.credentials.block.task_intent() else {
            return Ok(false);
        };
        let mut open = self.ledger.calls(true).await?;
        open.retain(|call| call.scope == entry.scope.as_str() && call.resolved_by.is_none());
        let mark = task_mark(&task);
        let is_own = |call: &CallRecord| call.summary.ends_with(&mark);
        Ok(open.iter().all(|call| call.state == "in_doubt") && open.iter().any(is_own))
    }
}
