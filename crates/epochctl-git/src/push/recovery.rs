//! Pushes that only the fence vouches for. That is no proof: a server drops a hidden ref, or one from
//! a shallow clone, and commits the rest of an atomic push.

use super::error::PushError;
use super::remote::RemoteFence;
use super::{FencedPush, PushedRefs, now_s};
use crate::fence::{FenceCommit, fence_ref};
use crate::program::GitOutput;
use crate::remark::Remark;

impl FencedPush<'_> {
    /// For a push that git reports as failed, although its commit is in the fence.
    pub(super) async fn recover(
        &self,
        commit: &str,
        pushed: &GitOutput,
        now: &RemoteFence,
    ) -> Result<(), PushError> {
        // A proxy that repeats the request gets all refs rejected, the fence too.
        let is_rejected = pushed.says(&["[remote rejected]"]) && !pushed.says(&["cannot lock"]);
        let is_latest = now.commit() == Some(commit);
        // The connection can also break after the server's report.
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

    /// Takes the latest intent back, so that its retry is no replay. Returns whether none is left.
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
