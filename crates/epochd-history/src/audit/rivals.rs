//! Finds two holders of one scope in different logs. A restore does not stop the old cluster's nodes,
//! so the old and the restored cluster can both make grants at the same time, and each cluster's log is
//! valid by itself.
//!
//! Invariant: when a log is read, every grant of an earlier log that could overlap it is in memory.
//! Those are the grants that had not ended when their log was replaced. Dropping one of them would
//! hide an overlap, and keeping all other grants too would take memory for the whole history. The
//! times of replacement are known only after the first pass, so this runs in the second.
//!
//! Two logs share no order, so grants are compared by their clusters' times. A grant lasts from the
//! time in its epoch to the time of its end.

use std::collections::BTreeMap;

use epoch_core::epoch_time::floor_at;

use super::log::AuditedLog;
use crate::{ArchiveError, Cause, Leaf, RivalGrant, start_ms};

/// A scope and an epoch. Within a log, a scope's grants sort by time.
type GrantKey = (String, u64);

/// Who held a grant, and until when.
struct Tenure {
    holder: String,
    /// The first millisecond in which the grant is not held.
    end_ms: u64,
}

/// The grants of one log that a later log's grants may overlap.
struct LogTenures {
    origin: String,
    /// When a later log began; `u64::MAX` for the last log.
    replaced_ms: u64,
    /// The time of the log's last leaf. Its nodes may have stopped at any time after that.
    last_ms: u64,
    /// The end that is assumed for grants whose end is not in the archives.
    assumed_end_ms: u64,
    /// The grants that are still held, or that ended after `replaced_ms`. Only these grants are kept,
    /// so that memory use stays bounded.
    grants: BTreeMap<GrantKey, Tenure>,
}

/// Looks for overlapping holders across logs. The default value compares nothing, which is what the
/// first pass needs.
#[derive(Default)]
pub(super) struct Rivals {
    logs: Vec<LogTenures>,
    /// The first overlap.
    found: Option<ArchiveError>,
}

impl Rivals {
    /// Prepares the second pass over these logs.
    pub(super) fn among(logs: &[AuditedLog]) -> Self {
        let logs = logs.iter().map(|log| {
            let replaced_ms = log.replaced_ms.unwrap_or(u64::MAX);
            LogTenures {
                origin: log.end().origin.clone(),
                replaced_ms,
                last_ms: log.period_ms.map_or(0, |(_, last_ms)| last_ms),
                // If the old cluster kept running after the restore, it may still be renewing its
                // leases.
                assumed_end_ms: match log.outlived_restore() {
                    true => u64::MAX,
                    false => replaced_ms,
                },
                grants: BTreeMap::new(),
            }
        });
        Self {
            logs: logs.collect(),
            found: None,
        }
    }

    /// Processes the next leaf of a log. All earlier logs must have been added.
    pub(super) fn add(&mut self, origin: &str, leaf: &Leaf<'_>) {
        let Some(at) = self.logs.iter().position(|log| log.origin == origin) else {
            return;
        };
        let (grant, end_ms) = match leaf {
            Leaf::Begun { .. } => return,
            Leaf::Granted { grant, .. } => (grant, None),
            // Skip a grant that the restore ended: it is a copy of an earlier log's grant.
            Leaf::Ended(end) if end.cause == Cause::Restore => return,
            // Skip a revoke's epoch, which nobody held.
            Leaf::Ended(end) if end.grant.holder.is_empty() => return,
            Leaf::Ended(end) => (&end.grant, Some(end.time_ms)),
        };
        let Some((log, earlier)) = self.logs.get_mut(..=at).and_then(<[_]>::split_last_mut) else {
            return;
        };
        let key = (grant.scope.to_string(), grant.epoch);
        let tenure = Tenure {
            holder: grant.holder.to_string(),
            end_ms: end_ms.unwrap_or(log.assumed_end_ms),
        };
        if end_ms.is_some() && self.found.is_none() {
            self.found = earlier
                .iter()
                .find_map(|old| old.rival_of(origin, &key, &tenure));
        }
        if end_ms.is_some_and(|end_ms| end_ms <= log.replaced_ms) {
            log.grants.remove(&key);
        } else {
            log.grants.insert(key, tenure);
        }
    }

    /// Returns an error if two holders overlapped. Grants without an end are compared only at this
    /// point.
    pub(super) fn finish(mut self) -> Option<ArchiveError> {
        while self.found.is_none()
            && let Some(log) = self.logs.pop()
        {
            self.found = log.grants.iter().find_map(|(key, tenure)| {
                self.logs
                    .iter()
                    .find_map(|old| old.rival_of(&log.origin, key, tenure))
            });
        }
        self.found
    }
}

impl LogTenures {
    /// Compares a later log's grant with this log's grants of the scope. This log's grants never
    /// overlap each other, so it suffices to check the last of them that began before the later grant
    /// ended.
    fn rival_of(
        &self,
        origin: &str,
        (scope, epoch): &GrantKey,
        tenure: &Tenure,
    ) -> Option<ArchiveError> {
        let last_epoch = floor_at(tenure.end_ms);
        let mut begun = self
            .grants
            .range((scope.clone(), 0)..=(scope.clone(), last_epoch));
        let ((_, rival_epoch), rival) = begun.next_back()?;
        let begun_ms = start_ms(*epoch, tenure.end_ms);
        if rival.end_ms <= begun_ms {
            return None;
        }
        let scope = scope.clone();
        let old = Box::new(RivalGrant {
            holder: rival.holder.clone(),
            epoch: *rival_epoch,
            origin: self.origin.clone(),
        });
        let new = Box::new(RivalGrant {
            holder: tenure.holder.clone(),
            epoch: *epoch,
            origin: origin.to_owned(),
        });
        // The overlap is certain only if the old cluster logged a leaf after the new grant began.
        if begun_ms < self.last_ms {
            Some(ArchiveError::TwoHolders { scope, old, new })
        } else {
            Some(ArchiveError::UnendedRival { scope, old, new })
        }
    }
}
