//! Pushes that only the fence vouches for. That is no proof: a server drops a hidden ref, or one from
//! a shallow clone, and commits the rest of an atomic push.

use epoch_guard::document::Accepted;

use super::FencedPush;
use crate::exit::{CliError, CliResult};
use crate::git::failure::unknown;
use crate::git::fence::{FenceEntry, commit_message, fence_ref};
use crate::git::program::{self, GitOutput};
use crate::git::remote::RemoteFence;
use crate::output::note;

impl FencedPush<'_> {
    /// For a push that git reports as failed, although its commit is in the fence.
    pub(super) async fn recover(
        &self,
        commit: &str,
        pushed: &GitOutput,
        now: &RemoteFence,
    ) -> CliResult {
        // A proxy that repeats the request gets all refs rejected, the fence too.
        let is_rejected = pushed.says(&["[remote rejected]"]) && !pushed.says(&["cannot lock"]);
        let is_latest = now.commit() == Some(commit);
        // The connection can also break after the server's report.
        let is_reported = pushed.says(&[&format!("{commit} -> "), &format!("\t{commit}:")])
            && !pushed.says(&[" ! [", "!\t"]);
        if !is_rejected && (is_reported || !is_latest || self.is_on_remote().await?) {
            note("the push took effect, but its answer was lost; run `git fetch`");
            return Ok(());
        }
        let message = "the server has moved the fence, but not all of the pushed refs; those that \
                       git does not list as rejected may have moved";
        Err(match is_latest && self.retract(now).await? {
            true => CliError::local(message, "correct what git reports, and push again"),
            false => CliError::local(message, "push again, with a new intent id or none"),
        })
    }

    /// A replay succeeds even if its branch has been merged and deleted since.
    pub(super) async fn replayed(&self, accepted: Accepted, seen: &RemoteFence) -> Accepted {
        let is_latest = seen
            .state()
            .is_some_and(|it| it.revision == accepted.revision);
        if is_latest
            && !self.plan.refspecs.is_empty()
            && matches!(self.is_on_remote().await, Ok(false))
        {
            note("the fence records this push, but the remote's refs do not have it now");
        }
        accepted
    }

    /// Takes the latest intent back, so that its retry is no replay. Returns whether none is left.
    async fn retract(&self, now: &RemoteFence) -> CliResult<bool> {
        let certificate = &self.writer.certificate;
        let Some(state) = now.state().and_then(|it| it.retracted(certificate)) else {
            return Ok(true);
        };
        let subject = format!(
            "epoch {}, revision {}: the server rejected that push",
            certificate.epoch(),
            state.revision
        );
        let message = commit_message(&subject, &FenceEntry::new(state, Vec::new()));
        let commit = self.remote.git.commit(now.commit(), &message).await?;
        let old = (&*fence_ref(&self.writer.scope), now.commit());
        Ok(self.push(now, old, &commit, None).await?.succeeded)
    }

    async fn is_on_remote(&self) -> CliResult<bool> {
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
            return Err(unknown(&tried.message()));
        }
        let changes = tried.stdout.lines().filter(|line| !line.starts_with('='));
        for (source, target) in changes.filter_map(|it| it.split('\t').nth(1)?.rsplit_once(':')) {
            let tip = self.remote.fetch_one(target).await;
            let tip = tip.map_err(|it| unknown(&it.message))?;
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
