//! Asks git what a push would do now.

use std::collections::BTreeSet;

use super::FencedPush;
use super::error::{Doubt, PushError};
use crate::git::program;

/// A refspec that matches no ref. Without any refspec, git would push its default.
const NO_REFS: &str = "refs/epoch-none/*";

/// One ref of a push, as git resolves it.
#[derive(Debug)]
pub(super) struct PlannedRef {
    /// The source, or `None` for a deletion.
    pub(super) source: Option<String>,
    pub(super) target: String,
    is_up_to_date: bool,
}

impl FencedPush<'_> {
    /// Returns whether the remote already has everything that the push would send.
    pub(super) async fn is_on_remote(&self) -> Result<bool, PushError> {
        let widening = self.plan.widening_options(self.remote.git);
        let refspecs: Vec<_> = self.plan.refspecs.iter().map(String::as_str).collect();
        let planned = self.dry_run(&widening, &refspecs).await?;
        for change in planned.iter().filter(|planned| !planned.is_up_to_date) {
            let tip = self.remote.fetch_one(&change.target).await;
            let tip = tip.map_err(|error| Doubt::FetchFailed(Box::new(error)))?;
            // Accept an ancestor of the tip, because someone may have pushed on top of the commit.
            let has_landed = match &change.source {
                None => tip.is_none(),
                Some(source) => self.remote.contains(tip.as_deref(), source).await?,
            };
            if !has_landed {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns the refs that git would change although no refspec names them: followed tags, and
    /// pruned refs.
    pub(super) async fn widened_targets(&self) -> Result<BTreeSet<String>, PushError> {
        let widening = self.plan.widening_options(self.remote.git);
        if widening.is_empty() {
            return Ok(BTreeSet::new());
        }
        let widened = self.planned_updates(&widening).await?.into_iter();
        let changed = widened.filter(|planned| !planned.is_up_to_date);
        let mut targets: BTreeSet<_> = changed.map(|planned| planned.target).collect();
        if !targets.is_empty() {
            for named in self.planned_updates(&[]).await? {
                targets.remove(&named.target);
            }
        }
        Ok(targets)
    }

    /// Returns the refs that the push would update. Refspecs that delete a ref are left out of the
    /// dry run, because git lists nothing at all if a ref to be deleted is already gone.
    pub(super) async fn planned_updates(
        &self,
        options: &[&str],
    ) -> Result<Vec<PlannedRef>, PushError> {
        let deletes = |refspec: &str| {
            let target = refspec.trim_start_matches('+').strip_prefix(':');
            target.is_some_and(|target| !target.is_empty())
        };
        let refspecs = self.plan.refspecs.iter().map(String::as_str);
        let updates = refspecs.filter(|refspec| !deletes(refspec));
        let updates: Vec<_> = updates.chain([NO_REFS]).collect();
        self.dry_run(options, &updates).await
    }

    async fn dry_run(
        &self,
        options: &[&str],
        refspecs: &[&str],
    ) -> Result<Vec<PlannedRef>, PushError> {
        let git = self.remote.git;
        let mut command = git.command(&["push", "--dry-run", "--porcelain"]);
        command.args(self.plan.bare_options()).args(options);
        command.args(["--", &self.remote.name]).args(refspecs);
        let tried = program::run(command, "", None).await?;
        if tried.stdout.is_empty() && !tried.says(&["remote ref does not exist"]) {
            let stderr = tried.message();
            return Err(Doubt::DryRunFailed { stderr }.into());
        }
        Ok(tried.stdout.lines().filter_map(parse_line).collect())
    }
}

/// Parses a line of `--porcelain`, which has a flag, `SOURCE:TARGET` and a summary.
fn parse_line(line: &str) -> Option<PlannedRef> {
    let (source, target) = line.split('\t').nth(1)?.rsplit_once(':')?;
    Some(PlannedRef {
        source: (!matches!(source, "" | "(delete)")).then(|| source.to_owned()),
        target: target.to_owned(),
        is_up_to_date: line.starts_with('='),
    })
}
