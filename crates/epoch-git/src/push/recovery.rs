//! Pushes that only the fence vouches for. That is no proof: a server drops a hidden ref, or one from
//! a shallow clone, and commits the rest of an atomic push.

use epoch_guard::document::Accepted;

use super::error::{Doubt, PushError};
use super::remote::RemoteFence;
use super::{FencedPush, PushedRefs, now_s};
use crate::fence::{FenceCommit, fence_ref};
use crate::program::{self, GitOutput};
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

    /// A replay succeeds even if its branch has been merged and deleted since.
    pub(super) async fn replayed(&self, accepted: Accepted, seen: &RemoteFence) -> Accepted {
        let is_latest = seen
            .state()
            .is_some_and(|state| state.revision == accepted.revision);
        if is_latest
            && !self.plan.refspecs.is_empty()
            && matches!(self.is_on_remote().await, Ok(false))
        {
            self.remark(Remark::ReplayNotOnRemote);
        }
        accepted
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

    async fn is_on_remote(&self) -> Result<bool, PushError> {
        let mut command = self
            .remote
            .git
            .command(&["push", "--dry-run", "--porcelain"]);
        command.args(self.plan.bare_options());
        command
            .args(["--", &self.remote.name])
            .args(&self.plan.refspecs);
        let tried = program::run(command, "", None).await?;
        if tried.stdout.is_empty() && !tried.says(&["remote ref does not exist"]) {
            let stderr = tried.message();
            return Err(Doubt::DryRunFailed { stderr }.into());
        }
        let changes = tried.stdout.lines().filter(|line| !line.starts_with('='));
        for (source, target) in changes.filter_map(|line| line.split('\t').nth(1)?.rsplit_once(':'))
        {
            let tip = self.remote.fetch_one(target).await;
            let tip = tip.map_err(|error| Doubt::FetchFailed(Box::new(error)))?;
            // Someone may have pushed on top of it.
            let has_landed = match source {
                "" | "(delete)" => tip.is_none(),
                source => self.remote.contains(tip.as_deref(), source).await?,
            };
            if !has_landed {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
