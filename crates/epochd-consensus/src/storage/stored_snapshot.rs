//! One complete snapshot file. openraft passes this handle around in place of the snapshot's bytes.

use std::sync::Arc;

use epochd_machine::State;
use epochd_store::FileSystem;
use epochd_store::snapshot::{self, Chunks, ReadSnapshotError, SnapshotFile};

use crate::types::{AppliedMeta, RaftSnapshotMeta};

/// A snapshot file, with its state if that is already in memory.
#[derive(Debug, Clone)]
pub struct StoredSnapshot {
    pub(super) fs: Arc<dyn FileSystem>,
    pub(super) file: SnapshotFile,
    pub(super) applied: AppliedMeta,
    pub(super) state: Option<State>,
}

impl StoredSnapshot {
    pub(crate) fn meta(&self) -> RaftSnapshotMeta {
        openraft_meta(&self.applied, &self.file.meta)
    }

    /// The snapshot's state. Blocks.
    pub(crate) fn load(self) -> Result<(State, AppliedMeta), ReadSnapshotError> {
        let state = match self.state {
            Some(state) => state,
            None => snapshot::load(&*self.fs, &self.file)?.0,
        };
        Ok((state, self.applied))
    }

    /// Returns the file's bytes, for sending. Blocks.
    pub fn chunks(&self) -> std::io::Result<Chunks> {
        snapshot::chunks(&*self.fs, &self.file)
    }
}

pub(super) fn openraft_meta(
    applied: &AppliedMeta,
    meta: &snapshot::SnapshotMeta,
) -> RaftSnapshotMeta {
    RaftSnapshotMeta {
        last_log_id: applied.last_log_id,
        last_membership: applied.membership.clone(),
        snapshot_id: format!("{:020}-{}", meta.index, meta.term),
    }
}
