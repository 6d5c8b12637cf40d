//! This module has the state that all scopes of a store or repository share: the lifetime of
//! intents, and the floors. A floor takes the place of the fences that were pruned.
//!
//! Invariant: a scope's floor is at least as high as each of the scope's fences that was pruned. Only
//! a [repair](crate::repair) lowers it, and then it still covers each one that the cluster issued.

use std::collections::BTreeMap;
use std::time::Duration;

use epoch_core::{Certificate, ClusterId, Scope};
use serde::{Deserialize, Serialize};

use super::{Denied, FORMAT_WITH_DISPLACED_INTENTS, known_format};
use crate::repair::{Ahead, FenceHeight, Scan};

const DAY_S: u64 = 86_400;
const INTENT_AGE_S_DEFAULT: u64 = 7 * DAY_S;

/// The highest fence that was pruned under one prefix.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PrunedFloor {
    /// The floor applies only to this cluster's certificates.
    pub cluster: ClusterId,
    /// The floor applies to the scopes with this prefix.
    pub prefix: String,
    /// A scope's first write must be above this height.
    pub height: FenceHeight,
    /// The scopes whose holders the latest prune would otherwise have shut out. Each keeps the floor
    /// that it had before that prune.
    spared: BTreeMap<Scope, Option<FenceHeight>>,
}

impl PrunedFloor {
    fn height_for(&self, scope: &Scope) -> Option<FenceHeight> {
        self.spared.get(scope).copied().unwrap_or(Some(self.height))
    }
}

/// A lifetime for intents: whole seconds, at least one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct IntentLifetime(std::num::NonZeroU64);

/// The duration is not a valid [`IntentLifetime`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "an intent age of {0:?} is too short; give at least 1s, and more than your latest retry takes"
)]
pub struct IntentLifetimeError(Duration);

impl TryFrom<Duration> for IntentLifetime {
    type Error = IntentLifetimeError;

    /// Rounds up to whole seconds.
    fn try_from(age: Duration) -> Result<Self, Self::Error> {
        let seconds = std::num::NonZeroU64::new(age.as_secs()).ok_or(IntentLifetimeError(age))?;
        Ok(Self(
            seconds.saturating_add(u64::from(age.subsec_nanos() > 0)),
        ))
    }
}

/// The lifetime of intents and the floors of a store. The default describes a store where nothing
/// was set or pruned.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Retention {
    #[serde(deserialize_with = "known_format")]
    format: u32,
    intent_age_s: Option<IntentLifetime>,
    floors: Vec<PrunedFloor>,
}

impl Default for Retention {
    fn default() -> Self {
        Self {
            format: FORMAT_WITH_DISPLACED_INTENTS,
            intent_age_s: None,
            floors: Vec::new(),
        }
    }
}

impl Retention {
    /// For how long an intent is replayed.
    #[must_use]
    pub fn intent_age(&self) -> Duration {
        Duration::from_secs(
            self.intent_age_s
                .map_or(INTENT_AGE_S_DEFAULT, |age| age.0.get()),
        )
    }

    /// Sets the lifetime of intents, including those that are already stored.
    pub fn set_intent_age(&mut self, age: IntentLifetime) {
        self.intent_age_s = Some(age);
    }

    /// The floors, one for each prefix that was pruned.
    #[must_use]
    pub fn floors(&self) -> &[PrunedFloor] {
        &self.floors
    }

    /// Begins a scan for what is above `ceiling` in `cluster`, and adds the floors to it.
    #[must_use]
    pub fn scan(&self, cluster: ClusterId, ceiling: FenceHeight) -> Scan {
        let mut scan = Scan::new(cluster, ceiling);
        for floor in &self.floors {
            let (prefix, height) = (floor.prefix.clone(), floor.height);
            scan.add(floor.cluster, Ahead::Floor { prefix, height });
        }
        scan
    }

    /// Lowers the floor of `prefix` to `fresh`, if it is above. See [`repair`](crate::repair).
    pub fn lower_floor(&mut self, prefix: &str, fresh: &Certificate) {
        let (cluster, ceiling) = (fresh.claims().cluster(), FenceHeight::floor_for(fresh));
        let is_same = |floor: &&mut PrunedFloor| floor.cluster == cluster && floor.prefix == prefix;
        for floor in self.floors.iter_mut().filter(is_same) {
            floor.height = floor.height.min(ceiling);
            for height in floor.spared.values_mut().flatten() {
                *height = ceiling.min(*height);
            }
        }
    }

    /// Returns the earliest date of a live intent. Intents with an earlier date have expired.
    pub(super) fn oldest_live_s(&self, now_s: u64) -> u64 {
        now_s.saturating_sub(self.intent_age().as_secs())
    }

    /// Refuses a certificate that is below the floor. A certificate exactly at the floor is refused
    /// too, because the holder and the intents of the pruned fence are no longer known.
    pub(super) fn check_floor(&self, certificate: &Certificate) -> Result<(), Denied> {
        let scope = certificate.scope();
        let binding = self.floors.iter().filter(|floor| {
            floor.cluster == certificate.claims().cluster()
                && scope.as_str().starts_with(&floor.prefix)
        });
        match binding.filter_map(|floor| floor.height_for(scope)).max() {
            Some(floor) if FenceHeight::from(certificate.fence()) <= floor => {
                Err(Denied::BelowFloor {
                    presented: certificate.epoch(),
                    floor: floor.epoch,
                })
            }
            _ => Ok(()),
        }
    }

    /// Raises the floor for the scopes under `prefix`. The scopes in `held` keep their old floor,
    /// and the caller must not prune them.
    pub(super) fn raise_floor(
        &mut self,
        cluster: ClusterId,
        prefix: &str,
        height: FenceHeight,
        held: &BTreeMap<Scope, FenceHeight>,
    ) {
        let is_same = |floor: &PrunedFloor| floor.cluster == cluster && floor.prefix == prefix;
        let old = self
            .floors
            .iter()
            .position(is_same)
            .map(|index| self.floors.remove(index));
        let height = old.as_ref().map_or(height, |old| old.height.max(height));
        let spared = held
            .iter()
            .filter_map(|(scope, &grant)| {
                let kept = old.as_ref().and_then(|old| old.height_for(scope));
                // A grant that the old floor refuses already would gain nothing from the list.
                (kept < Some(grant) && grant <= height).then(|| (scope.clone(), kept))
            })
            .collect();
        self.floors.push(PrunedFloor {
            cluster,
            prefix: prefix.to_owned(),
            height,
            spared,
        });
    }
}
