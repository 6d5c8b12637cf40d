//! Handles a push that git reports as failed, although its commit is in the fence. That commit does
//! not prove that the push succeeded: a server may drop a hidden ref, or a ref from a shallow
//! clone, and still commit the rest of an atomic push.

use super::error::PushError;
use super::remote::RemoteFence;
use super::{FencedPush, PushedRefs, now_s};
use crate::fence::{FenceCommit, fence_ref};
use crate::program::GitOutput;
use crate::remark::Remark;

impl FencedPush<'_> {
    /// Handles a push that git reports as failed, although its commit is in the fence.
    pub(super) async fn recover(
        &self,
        commit: &str,
        pushed: &GitOutput,
        now: &RemoteFence,
    ) -> Result<(), PushError> {
        // "cannot lock" does not count as a rejection. If a proxy repeats a successful request, the
        // server rejects all refs of the repeat with that message, including the fence.
        let is_rejected = pushed.says(&["[remote rejected]"]) && !pushed.says(&["cannot lock"]);
        let is_latest = now.commit() == Some(commit);
        // Check whether the server reported success, because the connection can also break after
        // that report.
        let is_reported = pushed.says(&[&format!("{commit} -> "), &format!("\t{commit}:")])
            && !pushed.says(&[" ! [", "!\t"]);
        if !is_rejected && (is_reported || !is_latest || self.is_on_remote().await?) {
            self.remark(Remark::AnswerLost);
            return Ok(());
        }
        let is_retracted = is_latest && self.retract(now).await?;
        Err(PushError::PartlyRejected {
            is_intent_spent: !is_retracted,
        })
    }

    /// Retracts the latest intent, so that its retry is not treated as a replay. Returns whether
    /// the intent is gone.
    async fn retract(&self, now: &RemoteFence) -> Result<bool, PushError> {
        let certificate = &self.pusher.certificate;
        let Some(state) = now.state().and_then(|state| state.retracted(certificate)) else {
            return Ok(true);
        };
        let message = FenceCommit::new(state, Vec::new(), now_s())
            .message_about("the server rejected that push");
        let commit = self.remote.git.commit(now.commit(), &message).await?;
        let fence = fence_ref(&self.pusher.scope);
        let pushing = self.push(now, &fence, now.commit(), &commit, PushedRefs::FenceOnly);
        Ok(pushing.await?.succeeded)
    }
}
