//! Reads the fences of many scopes, and prepares the owner's changes to them.

use super::{BATCH_RECORDS, FenceRepository, ListedRefs, RefChange};
use crate::git::error::RepositoryError;
use crate::git::fence::{FENCE_REFS, FenceVersion, is_probe, write_fence};
use crate::git::records::{Form, Record, read_records, write_commit};
use crate::git::retention::RETENTION_REF;
use crate::git::settings::GUARD_REF;

/// A scope's fence or notice, as it was read.
#[derive(Debug)]
pub(super) struct FoundFence {
    pub(super) name: String,
    pub(super) record: Record,
    pub(super) version: FenceVersion,
}

impl FoundFence {
    /// When the scope was last used, in seconds since 1970.
    pub(super) fn changed_s(&self, now_s: u64) -> u64 {
        // Prefer the time of the decision, because builds often set the committer's date to a
        // constant.
        let stored_s = self.version.decided_s.or(self.record.committed_s);
        stored_s.unwrap_or(now_s)
    }

    /// The change that puts the record `id` in this fence's place.
    pub(super) fn change_to(&self, id: String) -> RefChange {
        RefChange {
            name: self.name.clone(),
            old: Some(self.record.id.clone()),
            new: Some(id),
        }
    }
}

impl FenceRepository {
    /// Calls `visit` for each fence and notice whose stored name `is_wanted` accepts. Returns the
    /// error of each one that cannot be read.
    pub(super) async fn visit_fences(
        &self,
        refs: &ListedRefs,
        is_wanted: impl Fn(&str) -> bool,
        mut visit: impl AsyncFnMut(FoundFence) -> Result<(), RepositoryError>,
    ) -> Result<Vec<String>, RepositoryError> {
        let fences: Vec<_> = refs
            .iter()
            .filter(|(name, _)| ![GUARD_REF, RETENTION_REF].contains(&name.as_str()))
            .filter(|(name, _)| name.strip_prefix(FENCE_REFS).is_some_and(&is_wanted))
            .collect();
        self.fetch(&fences.iter().map(|(_, id)| id.as_str()).collect::<Vec<_>>())
            .await?;
        let mut damaged = Vec::new();
        for batch in fences.chunks(BATCH_RECORDS) {
            let ids: Vec<_> = batch.iter().map(|(_, id)| Some(id.as_str())).collect();
            for (&(name, _), record) in batch.iter().zip(read_records(&self.git, &ids).await?) {
                let Some(record) = record else {
                    damaged.push(format!("{name} names a missing object"));
                    continue;
                };
                if is_probe(&record.message) {
                    continue;
                }
                match FenceVersion::parse_in(name, &record.message) {
                    Ok(version) => {
                        let found = FoundFence {
                            name: name.clone(),
                            record,
                            version,
                        };
                        visit(found).await?;
                    }
                    Err(error) => damaged.push(error.to_string()),
                }
            }
        }
        Ok(damaged)
    }

    /// Prepares a fence's next version, in the form that the fence has. A commit cannot be pushed,
    /// so only the server's folder takes one.
    pub(super) async fn prepare_version(
        &self,
        found: &FoundFence,
        message: &str,
    ) -> Result<RefChange, RepositoryError> {
        let id = match (found.record.form, &self.remote) {
            (Form::Commit, None) => {
                write_commit(&self.git, Some(&found.record.id), message).await?
            }
            (Form::Commit, Some(_)) => {
                let name = found.name.clone();
                return Err(RepositoryError::Unconverted { name });
            }
            _ => write_fence(&self.git, message).await?,
        };
        Ok(found.change_to(id))
    }
}
