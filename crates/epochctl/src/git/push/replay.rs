//! When the fence has already recorded a push's intent and payload, this module checks that the
//! push really repeats the recorded push.
//!
//! Invariant: a replay is reported only if the first push did all that this one asks for. What has become
//! of its refs since does not matter: a replay succeeds even if its branch has been merged and deleted.

use epoch_guard::document::Accepted;

use super::FencedPush;
use super::error::PushError;
use super::remote::RemoteFence;
use crate::git::fence::{fence_ref, parse_message};
use crate::git::plan::PushDetails;
use crate::git::remark::Remark;

/// How many refs an error names.
const NAMED_REFS_MAX: usize = 5;

impl FencedPush<'_> {
    /// Returns `accepted` unchanged, unless it reports a replay and the recorded push differs from
    /// this push. That case is an error.
    pub(super) async fn confirm(
        &self,
        accepted: Accepted,
        seen: &RemoteFence,
    ) -> Result<Accepted, PushError> {
        let Some(details) = self.details.as_ref().filter(|_| accepted.replayed) else {
            return Ok(accepted);
        };
        // A pusher that uses fence format 4 records no details.
        let recorded = seen.tip.past.details.get(&accepted.revision);
        let recorded: Option<PushDetails> = recorded
            .map(|json| parse_message(&fence_ref(&self.pusher.scope), json))
            .transpose()?;
        self.compare(details, recorded.as_ref()).await?;
        let is_latest = seen
            .state()
            .is_some_and(|state| state.revision == accepted.revision);
        if is_latest && matches!(self.is_on_remote().await, Ok(false)) {
            self.remark(Remark::ReplayNotOnRemote);
        }
        if self.plan.has("--set-upstream") && !self.plan.has("--dry-run") {
            self.set_upstreams().await?;
        }
        Ok(accepted)
    }

    async fn compare(
        &self,
        details: &PushDetails,
        recorded: Option<&PushDetails>,
    ) -> Result<(), PushError> {
        if recorded.is_some_and(|first| first.manner != details.manner) {
            return Err(PushError::IntentHadOtherOptions);
        }
        if recorded.is_some_and(|first| first.names != details.names) {
            return Err(PushError::IntentHadOtherRefs);
        }
        if recorded.is_none_or(|first| first.widening != details.widening) {
            let targets = self.widened_targets().await?;
            if !targets.is_empty() {
                let mut named: Vec<_> = targets.iter().take(NAMED_REFS_MAX).cloned().collect();
                if targets.len() > NAMED_REFS_MAX {
                    named.push(format!("{} more", targets.len() - NAMED_REFS_MAX));
                }
                let refs = named.join(", ");
                return Err(PushError::IntentLacksRefs { refs });
            }
        }
        if recorded.is_none() && (details.manner.is_some() || details.names.is_some()) {
            self.remark(Remark::ReplayWithoutDetails);
        }
        Ok(())
    }

    /// Sets the upstream branches after a replay. The first push may have come from another clone,
    /// or without `--set-upstream`.
    async fn set_upstreams(&self) -> Result<(), PushError> {
        let git = self.remote.git;
        for planned in self.planned_updates(&[]).await? {
            let branch = match planned.source.as_deref() {
                Some("HEAD") => git.branch.as_deref(),
                source => source.and_then(|source| source.strip_prefix("refs/heads/")),
            };
            if let Some(branch) = branch.filter(|_| planned.target.starts_with("refs/heads/")) {
                for (name, value) in [("remote", &self.remote.name), ("merge", &planned.target)] {
                    let setting = format!("branch.{branch}.{name}");
                    git.text(&["config", "--replace-all", "--", &setting, value], "")
                        .await?;
                }
            }
        }
        Ok(())
    }
}
