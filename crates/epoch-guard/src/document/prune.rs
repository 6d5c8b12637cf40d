//! Decides what a prune does with each scope. The store or repository carries out the decision.
//!
//! Invariant: the floor is stored before any fence is removed, and a fence is removed only if it
//! has not changed since it was judged. Clocks only select the scopes, so a wrong clock admits no
//! late write.
//!
//! Invariant: a prune shuts out no current holder. The floor lists the holders below it as exempt,
//! and stays below every holder that does not fit into that list.

use std::collections::BTreeMap;
use std::time::Duration;

use epoch_core::{ClusterId, Incarnation, Scope, epoch_time};
use serde::Serialize;

use super::{FenceDocument, Retention, label};
use crate::repair::FenceHeight;

/// The most holders that a floor exempts. Their list must stay short, because each scope's first
/// write reads it.
const SPARED_MAX: usize = 10_000;

/// Which scopes to prune, and what their cluster says about them.
#[derive(Debug, Clone)]
pub struct Prune {
    /// Only scopes with this prefix are pruned.
    pub prefix: String,
    /// Fences that were unused for longer than this are removed. With `None`, only expired intents
    /// are removed.
    pub after: Option<Duration>,
    /// Whether to report what would be pruned, without changing anything.
    pub is_dry_run: bool,
    /// The cluster whose fences are pruned. Fences of other clusters stay.
    pub cluster: ClusterId,
    /// The cluster's current incarnation. A floor above it would shut out every new grant.
    pub incarnation: Incarnation,
    /// The current grants under the prefix.
    pub held: BTreeMap<Scope, FenceHeight>,
    /// The current time, in seconds since 1970.
    pub now_s: u64,
}

/// A scope, as a prune finds it.
#[derive(Debug, Clone, Copy)]
pub struct PruneCandidate<'a> {
    /// The scope's fence document.
    pub state: &'a FenceDocument,
    /// The height that the floor must reach before the scope is removed. It covers the fence, and
    /// any upload that would be removed with the fence.
    pub height: FenceHeight,
    /// When the scope was last changed, in seconds since 1970.
    pub changed_s: u64,
    /// Whether the scope has data that would be removed with the fence.
    pub has_objects: bool,
}

/// Why a fence stays.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum KeptFor {
    /// The fence belongs to another cluster.
    OtherCluster,
    /// The scope has a holder.
    Held,
    /// The prune removes only intents.
    IntentsOnly,
    /// The scope has objects.
    Objects,
    /// The scope was used too recently.
    RecentUse,
    /// A retry could still be replayed.
    LiveIntents,
    /// The scope changed during the prune.
    Moved,
    /// The fence is above the cluster's incarnation. As a floor, it would refuse every new scope.
    Ahead,
    /// As a floor, the fence would shut out more current holders than a floor can exempt.
    AboveHolders,
}

impl std::fmt::Display for KeptFor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::OtherCluster => "of another cluster",
            Self::Held => "held",
            Self::IntentsOnly => "only intents were to go",
            Self::Objects => "with objects",
            Self::RecentUse => "used too recently",
            Self::LiveIntents => "with intents that have not expired",
            Self::Moved => "changed meanwhile",
            Self::Ahead => "ahead of the cluster (see `repair`)",
            Self::AboveHolders => "newer than too many current grants",
        })
    }
}

/// What to do with one scope.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PruneVerdict {
    /// Remove the scope's fence, once the floor covers it.
    Forget,
    /// Keep the scope's fence. If the scope has expired intents, store this document, which omits
    /// them.
    Keep(KeptFor, Option<Box<FenceDocument>>),
}

/// What a prune did, or would do.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Pruned {
    /// The scopes whose fences were removed.
    pub forgotten: Vec<Scope>,
    /// The number of scopes that were kept, but had expired intents removed.
    pub trimmed: u64,
    /// How many fences stayed, by cause.
    pub kept: BTreeMap<KeptFor, u64>,
    /// The error for each fence that could not be read. Such a fence is kept.
    pub damaged: Vec<String>,
}

impl Pruned {
    /// Counts a fence that stays.
    pub fn keep(&mut self, cause: KeptFor) {
        *self.kept.entry(cause).or_default() += 1;
    }
}

impl Prune {
    /// Returns whether the given name can be the [stored name](super::stored_name) of a scope under
    /// the prefix.
    #[must_use]
    pub fn may_cover(&self, stored_name: &str) -> bool {
        super::is_stored_name(stored_name) && stored_name.starts_with(&label(&self.prefix))
    }

    /// Returns the lowest grant that a floor could not exempt, or `None` if it can exempt all. The
    /// floor must stay below that grant.
    #[must_use]
    pub fn floor_limit(&self) -> Option<FenceHeight> {
        let mut grants: Vec<_> = self.held.values().copied().collect();
        grants.sort_unstable();
        grants.get(SPARED_MAX).copied()
    }

    /// Decides what to do with a scope. Returns `None` for a scope outside the prefix.
    /// `floor_limit` is the result of [`floor_limit`](Self::floor_limit), which is too slow to
    /// repeat for each scope.
    #[must_use]
    pub fn judge(
        &self,
        found: &PruneCandidate<'_>,
        retention: &Retention,
        floor_limit: Option<FenceHeight>,
    ) -> Option<PruneVerdict> {
        let state = found.state;
        if !state.scope.as_str().starts_with(&self.prefix) {
            return None;
        }
        if state.cluster != self.cluster {
            return Some(PruneVerdict::Keep(KeptFor::OtherCluster, None));
        }
        if found.height.incarnation > self.incarnation {
            return Some(PruneVerdict::Keep(KeptFor::Ahead, None));
        }
        if self.held.contains_key(&state.scope) {
            return Some(PruneVerdict::Keep(KeptFor::Held, None));
        }
        // The time encoded in the epoch counts as a use of the scope. This keeps the floor below
        // every new grant.
        let used_s = found
            .changed_s
            .max(epoch_time::ms_of(found.height.epoch.get()) / 1_000);
        let mut trimmed = state.clone();
        trimmed.date_intents(used_s);
        trimmed.drop_intents_before(retention.oldest_live_s(self.now_s));
        let cause = match self.after {
            None => KeptFor::IntentsOnly,
            Some(_) if found.has_objects => KeptFor::Objects,
            Some(age) if self.now_s.saturating_sub(used_s) <= age.as_secs() => KeptFor::RecentUse,
            Some(_) if trimmed.intent_count() > 0 => KeptFor::LiveIntents,
            Some(_) if floor_limit.is_some_and(|limit| found.height >= limit) => {
                KeptFor::AboveHolders
            }
            Some(_) => return Some(PruneVerdict::Forget),
        };
        // Storing a document counts as a use of its scope. So do not remove expired intents from a
        // scope that a later prune can remove entirely, because that would postpone the removal.
        let stays = matches!(cause, KeptFor::IntentsOnly | KeptFor::Objects);
        let shrinks = stays && trimmed.intent_count() < state.intent_count();
        Some(PruneVerdict::Keep(
            cause,
            shrinks.then(|| Box::new(trimmed)),
        ))
    }

    /// Raises the floor to at least `highest`, the greatest height among the candidates that are to
    /// be forgotten.
    pub fn raise_floor(&self, retention: &mut Retention, highest: FenceHeight) {
        retention.raise_floor(self.cluster, &self.prefix, highest, &self.held);
    }
}
