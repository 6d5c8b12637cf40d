//! Removes the fences of idle scopes, and sets the lifetime of intents. No branch changes.
//!
//! Invariant: the floor is stored in a transaction of its own before any fence is removed, and each
//! ref changes only if it is still at the commit that was judged.

mod by_push;
mod error;
mod refs;

use std::collections::BTreeSet;

use epoch_core::Scope;
use epoch_guard::document::{
    FenceHeight, IntentLifetime, KeptFor, Prune, PruneCandidate, PruneVerdict, Pruned, Retention,
    backoff,
};

pub use self::error::PruneError;
pub use self::refs::FenceRepository;
use self::refs::{ListedRefs, RefChange};
use crate::commits::{ReadCommit, read_commits};
use crate::error::RepositoryError;
use crate::fence::{FENCE_REFS, FenceCommit, fence_ref, is_probe, notice_ref};
use crate::retention::{self, RETENTION_REF};

/// How many commits are in memory at once.
const BATCH_COMMITS: usize = 1_000;
/// The most tries to update the retention. Few are needed, because only operators race for it.
const TRIES_MAX: u64 = 10;

/// What a prune has decided.
#[derive(Default)]
struct PrunePlan {
    /// The prune's report, assuming that no fence moves meanwhile.
    report: Pruned,
    /// The highest of the fences that will be removed.
    highest: Option<FenceHeight>,
    /// The commits that drop expired intents.
    trims: Vec<RefChange>,
}

impl FenceRepository {
    /// The lifetime of intents, and the floors that prunes have left.
    pub async fn retention(&self) -> Result<Retention, PruneError> {
        Ok(self.retention_in(&self.list().await?).await?)
    }

    /// Sets for how long intents are replayed, for all scopes and pushers.
    pub async fn set_intent_age(&self, age: IntentLifetime) -> Result<(), PruneError> {
        self.update_retention(|retention| retention.set_intent_age(age))
            .await
    }

    /// Prunes the fences of idle scopes. This is safe while others push, and can be repeated after
    /// a failure.
    pub async fn prune(&self, prune: &Prune) -> Result<Pruned, PruneError> {
        let refs = self.list().await?;
        self.check_writable(&refs)?;
        let PrunePlan {
            mut report,
            highest,
            trims,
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
        let fences: Vec<_> = refs
            .iter()
            .filter(|(name, _)| {
                name.strip_prefix(FENCE_REFS)
                    .is_some_and(|name| prune.may_cover(name))
            })
            .collect();
        self.fetch(&fences.iter().map(|(_, id)| id.as_str()).collect::<Vec<_>>())
            .await?;
        let mut plan = PrunePlan::default();
        for batch in fences.chunks(BATCH_COMMITS) {
            let ids: Vec<_> = batch.iter().map(|(_, id)| Some(id.as_str())).collect();
            for ((name, _), tip) in batch.iter().zip(read_commits(&self.git, &ids).await?) {
                match tip {
                    Some(tip) if is_probe(&tip.message) => {}
                    Some(tip) => {
                        self.examine(prune, &retention, name, tip, &mut plan)
                            .await?
                    }
                    None => plan.report.damaged.push(format!("{name} is no commit")),
                }
            }
        }
        Ok(plan)
    }

    async fn examine(
        &self,
        prune: &Prune,
        retention: &Retention,
        name: &str,
        tip: ReadCommit,
        plan: &mut PrunePlan,
    ) -> Result<(), RepositoryError> {
        let commit = match FenceCommit::parse_in(name, &tip.message) {
            Ok(commit) => commit,
            Err(error) => {
                plan.report.damaged.push(error.to_string());
                return Ok(());
            }
        };
        let candidate = PruneCandidate {
            state: &commit.state,
            height: FenceHeight::from(&commit.state.fence()),
            // Prefer the time of the decision, because builds often set the committer's date to a
            // constant.
            changed_s: commit.decided_s.or(tip.committed_s).unwrap_or(prune.now_s),
            has_objects: false,
        };
        match prune.judge(&candidate, retention) {
            None => {}
            Some(PruneVerdict::Forget) => {
                plan.highest = plan.highest.max(Some(candidate.height));
                plan.report.forgotten.push(commit.state.scope);
            }
            Some(PruneVerdict::Keep(cause, trimmed)) => {
                plan.report.keep(cause);
                plan.report.trimmed += u64::from(trimmed.is_some());
                if let Some(state) = trimmed.filter(|_| !prune.is_dry_run) {
                    let next = FenceCommit::new(*state, Vec::new(), candidate.changed_s);
                    let message = next.message_about("a prune dropped expired intents");
                    let new = Some(self.git.commit(Some(&tip.id), &message).await?);
                    plan.trims.push(RefChange {
                        name: name.to_owned(),
                        old: Some(tip.id),
                        new,
                    });
                }
            }
        }
        Ok(())
    }

    async fn retention_in(&self, refs: &ListedRefs) -> Result<Retention, RepositoryError> {
        let Some(commit) = refs.get(RETENTION_REF) else {
            return retention::parse(None);
        };
        self.fetch(&[commit]).await?;
        retention::parse(Some(
            &self.git.text(&["cat-file", "commit", commit], "").await?,
        ))
    }

    async fn update_retention(&self, change: impl Fn(&mut Retention)) -> Result<(), PruneError> {
        for try_number in 1..=TRIES_MAX {
            let mut refs = self.list().await?;
            self.check_writable(&refs)?;
            let mut retention = self.retention_in(&refs).await?;
            change(&mut retention);
            // Give the commit no parent. Otherwise the first push from every new clone would fetch
            // all earlier retention commits.
            let commit = self
                .git
                .commit(None, &retention::message(&retention))
                .await?;
            let update = RefChange {
                name: RETENTION_REF.to_owned(),
                old: refs.remove(RETENTION_REF),
                new: Some(commit),
            };
            if self.change(&[update]).await?.is_empty() {
                return Ok(());
            }
            tokio::time::sleep(backoff(try_number)).await;
        }
        Err(PruneError::Contended)
    }
}
