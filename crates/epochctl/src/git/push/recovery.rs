//! Handles a push that git reports as failed, although the fence may list its version. That entry
//! does not prove that the push succeeded: a server may drop a hidden ref, or a ref from a shallow
//! clone, and still commit the rest of an atomic push.

use super::error::{Doubt, PushError};
use super::remote::RemoteFence;
use super::{FencedPush, PushedRefs, now_s};
use crate::git::fence::{FenceVersion, fence_ref, write_fence};
use crate::git::program::GitOutput;
use crate::git::remark::Remark;

/// Fails unless it is certain that a push on top of `seen` has not moved the fence. Call this if
/// `now` does not list the push, which may only be too old for that list.
pub(super) fn check_not_landed(
    pushed: &GitOutput,
    seen: &RemoteFence,
    now: &RemoteFence,
) -> Result<(), Doubt> {
    let past = &now.tip.past;
    let reaches_back = !past.is_full() || seen.id().is_some_and(|id| past.contains(id));
    // Git prints this text if it has sent nothing. The server's verdict is `[remote rejected]`.
    match reaches_back || pushed.says(&["[rejected]"]) {
        true => Ok(()),
        false => Err(Doubt::Overtaken),
    }
}

impl FencedPush<'_> {
    /// Handles a push that git reports as failed, although the fence lists its version `id`.
    pub(super) async fn recover(
        &self,
        id: &str,
        pushed: &GitOutput,
        now: &RemoteFence,
    ) -> Result<(), PushError> {
        // "cannot lock" does not count as a rejection. If a proxy repeats a successful request, the
        // server rejects all refs of the repeat with that message, including the fence.
        let is_rejected = pushed.says(&["[remote rejected]"]) && !pushed.says(&["cannot lock"]);
        let is_latest = now.id() == Some(id);
        // Check whether the server reported success, because the connection can also break after
        // that report.
        let is_reported = pushed.says(&[&format!("{id} -> "), &format!("\t{id}:")])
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
        let message = FenceVersion::new(state, Vec::new(), now_s())
            .message_about("the server rejected that push", &now.tip.past);
        let id = write_fence(self.remote.git, &message).await?;
        let fence = fence_ref(&self.pusher.scope);
        let pushing = self.push(now, &fence, now.id(), &id, PushedRefs::FenceOnly);
        Ok(pushing.await?.succeeded)
    }
}
