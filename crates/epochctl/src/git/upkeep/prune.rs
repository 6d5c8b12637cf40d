//! Removes the fences of idle scopes. No branch changes.
//!
//! Invariant: the floor is stored in a transaction of its own before any fence is removed, and each
//! ref changes only if it is still at the version that was judged.

use std::collections::BTreeSet;

use epoch_core::Scope;
use epoch_guard::document::{KeptFor, Prune, PruneCandidate, PruneVerdict, Pruned, Retention};
use epoch_guard::repair::FenceHeight;

use super::fences::FoundFence;
use super::{FenceRepository, ListedRefs, RefChange, UpkeepError};
use crate::git::error::RepositoryError;
use crate::git::fence::{FencePast, FenceVersion, fence_ref, notice_ref};

/// What a prune has decided.
#[derive(Default)]
struct PrunePlan {
    /// The prune's report, assuming that no fence moves meanwhile.
    report: Pruned,
    /// The grant that the floor must stay below.
    floor_limit: Option<FenceHeight>,
    /// The highest of the fences that will be removed.
    highest: Option<FenceHeight>,
    /// The versions that drop expired intents.
    trims: Vec<RefChange>,
}

impl FenceRepository {
    /// Prunes the fences of idle scopes. This is safe while others push, and can be repeated after
    /// a failure.
    pub(crate) async fn prune(&self, prune: &Prune) -> Result<Pruned, UpkeepError> {
        let refs = self.list().await?;
        self.check_writable(&refs)?;
        let PrunePlan {
            mut report,
            highest,
            trims,
            ..
        } = self.plan(prune, &refs).await?;
        if prune.is_dry_run {
            return Ok(report);
        }
        report.trimmed -= self.change(&trims).await?.len() as u64;
        let Some(highest) = highest else {
            return Ok(report);
        };
        self.update_retention(|retention| prune.raise_floor(retention, highest))
            .await?;
        // Remove each scope's notice before its fence. A prune finds notices through their fences,
        // so a notice that outlived its fence would never be removed.
        let names = report
            .forgotten
            .iter()
            .flat_map(|scope| [notice_ref(scope), fence_ref(scope)]);
        let removals: Vec<_> = names
            .filter_map(|name| {
                let old = Some(refs.get(&name)?.clone());
                Some(RefChange {
                    name,
                    old,
                    new: None,
                })
            })
            .collect();
        let moved: BTreeSet<_> = self.change(&removals).await?.into_iter().collect();
        let has_moved = |scope: &mut Scope| moved.contains(&fence_ref(scope));
        for _ in 0..report.forgotten.extract_if(.., has_moved).count() {
            report.keep(KeptFor::Moved);
        }
        Ok(report)
    }

    async fn plan(&self, prune: &Prune, refs: &ListedRefs) -> Result<PrunePlan, RepositoryError> {
        let retention = self.retention_in(refs).await?;
        let mut plan = PrunePlan {
            floor_limit: prune.floor_limit(),
            ..PrunePlan::default()
        };
        let visit = async |found| self.examine(prune, &retention, &found, &mut plan).await;
        let is_wanted = |name: &str| prune.may_cover(name);
        plan.report.damaged = self.visit_fences(refs, is_wanted, visit).await?;
        Ok(plan)
    }

    async fn examine(
        &self,
        prune: &Prune,
        retention: &Retention,
        found: &FoundFence,
        plan: &mut PrunePlan,
    ) -> Result<(), RepositoryError> {
        let state = &found.version.state;
        let candidate = PruneCandidate {
            state,
            height: FenceHeight::from(&state.fence()),
            changed_s: found.changed_s(prune.now_s),
            has_objects: false,
        };
        match prune.judge(&candidate, retention, plan.floor_limit) {
            None => {}
            Some(PruneVerdict::Forget) => {
                plan.highest = plan.highest.max(Some(candidate.height));
                plan.report.forgotten.push(state.scope.clone());
            }
            Some(PruneVerdict::Keep(cause, trimmed)) => {
                plan.report.keep(cause);
                plan.report.trimmed += u64::from(trimmed.is_some());
                if let Some(state) = trimmed.filter(|_| !prune.is_dry_run) {
                    let next = FenceVersion::new(*state, Vec::new(), candidate.changed_s);
                    let past = FencePast::including(&found.record);
                    let message = next.message_about("a prune dropped expired intents", &past);
                    plan.trims
                        .push(self.prepare_version(found, &message).await?);
                }
            }
        }
        Ok(())
    }
}
