//! `owner.json`: which node a data folder belongs to.
//!
//! Invariant: a folder that has served starts only as the same node, and only with its log. A node
//! that starts empty under a used id could contradict its earlier votes and acknowledgements.
//!
//! This detects an edited or swapped bootstrap file, which messages call the seed, and a missing
//! log. If the whole folder was wiped or rolled back, only the peers can detect that
//! (`protocol/rollback.rs`).

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use epoch_core::{ClusterId, Incarnation, NodeId};
use epochd_store::{FileSystem, HOW_TO_REPLACE, RealFs, write_sealed};
use serde::{Deserialize, Serialize};

use crate::Bootstrap;
use crate::storage::json_file::{self, JsonFileError};
use crate::storage::peers_file::PEERS_FILE;

const OWNER_FILE: &str = "owner.json";
const OWNER_BYTES_MAX: usize = 4 << 10;

/// Why a data folder cannot be used with its bootstrap file.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum OwnerError {
    #[error(
        "{} was written by node {found} of another cluster or incarnation than its seed says, or \
         by another node: put the right seed.json back, or replace this node. {HOW_TO_REPLACE}",
        .folder.display()
    )]
    Foreign { folder: PathBuf, found: NodeId },
    #[error(
        "{} has been a node's folder, but its log is gone: an emptied member must not vote again. \
         If the log is on a disk that is not mounted, mount it. Otherwise replace this node. {HOW_TO_REPLACE}",
        .0.display()
    )]
    LogLost(PathBuf),
    #[error(
        "{} has a log, but no {OWNER_FILE} that names its node: put the file back, or replace this \
         node. {HOW_TO_REPLACE}",
        .0.display()
    )]
    Missing(PathBuf),
    #[error(transparent)]
    File(#[from] JsonFileError),
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct FolderOwner {
    cluster_id: ClusterId,
    incarnation: Incarnation,
    node: NodeId,
}

/// Whether a node has ever been started in a folder.
pub fn has_been_served(folder: &Path) -> bool {
    folder.join(OWNER_FILE).exists() || folder.join("log").exists() || has_remains(folder)
}

/// Checks that the folder belongs to the node of `bootstrap`. Changes nothing.
pub fn check_owner(
    folder: &Path,
    bootstrap: &Bootstrap,
    log_is_new: bool,
) -> Result<(), OwnerError> {
    let check = OwnerCheck::begin(RealFs::shared(), folder, bootstrap)?;
    if !check.has_owner && !log_is_new {
        return Err(OwnerError::Missing(folder.into()));
    }
    Ok(())
}

/// Whether the folder has files that only a started node leaves. Signing keys do not count: they
/// are made before the log.
fn has_remains(folder: &Path) -> bool {
    let is_filled =
        |name| std::fs::read_dir(folder.join(name)).is_ok_and(|mut all| all.next().is_some());
    folder.join(PEERS_FILE).exists() || is_filled("snapshots") || is_filled("checkpoint")
}

/// Checks a folder's owner in two steps: before the log is opened (which creates the log's folder),
/// and after.
#[derive(Debug)]
pub(crate) struct OwnerCheck {
    fs: Arc<dyn FileSystem>,
    folder: PathBuf,
    expected: FolderOwner,
    has_owner: bool,
}

impl OwnerCheck {
    /// Compares the folder's owner, if it has one, with `bootstrap`.
    pub(crate) fn begin(
        fs: Arc<dyn FileSystem>,
        folder: &Path,
        bootstrap: &Bootstrap,
    ) -> Result<Self, OwnerError> {
        let expected = FolderOwner {
            cluster_id: bootstrap.cluster_id,
            incarnation: bootstrap.incarnation,
            node: bootstrap.node,
        };
        let advice = format!(", or replace this node. {HOW_TO_REPLACE}");
        let known: Option<FolderOwner> =
            json_file::read(&*fs, &folder.join(OWNER_FILE), OWNER_BYTES_MAX, &advice)?;
        if let Some(owner) = &known
            && *owner != expected
        {
            return Err(OwnerError::Foreign {
                folder: folder.to_path_buf(),
                found: owner.node,
            });
        }
        // The owner is written once the log has its first segment.
        let has_served = known.is_some() || has_remains(folder);
        if has_served && !epochd_store::has_log(&*fs, &folder.join("log")) {
            return Err(OwnerError::LogLost(folder.to_path_buf()));
        }
        Ok(Self {
            fs,
            folder: folder.to_path_buf(),
            expected,
            has_owner: known.is_some(),
        })
    }

    /// Checks the opened log, and claims a new folder.
    pub(crate) fn finish(self, log_is_new: bool, has_snapshot: bool) -> Result<(), OwnerError> {
        // The owner is written after the log's folder is created. A first start that crashed in
        // between simply starts over.
        match (log_is_new, self.has_owner) {
            (true, _) if has_snapshot => Err(OwnerError::LogLost(self.folder)),
            (_, true) => Ok(()),
            (false, false) => Err(OwnerError::Missing(self.folder)),
            (true, false) => {
                let path = self.folder.join(OWNER_FILE);
                let json = serde_json::to_string_pretty(&self.expected).map_err(io::Error::from);
                let written = json.and_then(|json| write_sealed(&*self.fs, &path, &json));
                Ok(written.map_err(|error| JsonFileError::Io(path, error))?)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::test_node;

    fn bootstrap(node: NodeId, cluster: u128) -> Bootstrap {
        test_node::bootstrap(node, ClusterId(Uuid::from_u128(cluster)))
    }

    /// Runs the checks of a start. `log_is_new` is true if the log is empty, and false if it has a vote
    /// or entries.
    fn start(folder: &Path, bootstrap: &Bootstrap, log_is_new: bool) -> Result<(), OwnerError> {
        let check = OwnerCheck::begin(RealFs::shared(), folder, bootstrap)?;
        std::fs::create_dir_all(folder.join("log")).unwrap();
        std::fs::write(folder.join("log/log-00000000000000000001"), "").unwrap();
        check.finish(log_is_new, false)
    }

    #[test]
    fn a_folder_always_belongs_to_its_first_node() {
        let folder = tempfile::tempdir().unwrap();
        start(folder.path(), &bootstrap(1, 5), true).unwrap();
        start(folder.path(), &bootstrap(1, 5), false).unwrap();
        for other in [bootstrap(2, 5), bootstrap(1, 6)] {
            let refused = start(folder.path(), &other, false);
            assert!(matches!(refused, Err(OwnerError::Foreign { found: 1, .. })));
        }
    }

    #[test]
    fn a_missing_log_is_not_recreated() {
        let folder = tempfile::tempdir().unwrap();
        start(folder.path(), &bootstrap(1, 5), true).unwrap();
        // The log's folder is emptied, or has only an unfinished segment, or is removed.
        let log = folder.path().join("log");
        std::fs::remove_file(log.join("log-00000000000000000001")).unwrap();
        let refused =
            || OwnerCheck::begin(RealFs::shared(), folder.path(), &bootstrap(1, 5)).unwrap_err();
        assert!(matches!(refused(), OwnerError::LogLost(_)));
        std::fs::write(log.join("log-00000000000000000001.tmp"), "").unwrap();
        assert!(matches!(refused(), OwnerError::LogLost(_)));
        std::fs::remove_dir_all(&log).unwrap();
        assert!(matches!(refused(), OwnerError::LogLost(_)));
    }

    #[test]
    fn a_folder_with_the_remains_of_a_started_node_is_not_new() {
        for left in ["peers.json", "snapshots/snapshot-1-1", "checkpoint/db"] {
            let folder = tempfile::tempdir().unwrap();
            let file = folder.path().join(left);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            assert!(!has_been_served(folder.path()), "{left}");
            std::fs::write(&file, "").unwrap();
            assert!(has_been_served(folder.path()), "{left}");
            let refused = OwnerCheck::begin(RealFs::shared(), folder.path(), &bootstrap(1, 5));
            assert!(matches!(refused, Err(OwnerError::LogLost(_))), "{left}");
        }
    }

    #[test]
    fn a_folder_without_an_owner_is_claimed_only_if_it_has_no_entries_and_no_snapshot() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        let bootstrap = bootstrap(1, 5);
        let with_snapshot = OwnerCheck::begin(RealFs::shared(), folder, &bootstrap)
            .unwrap()
            .finish(true, true);
        assert!(matches!(with_snapshot, Err(OwnerError::LogLost(_))));
        let with_entries = start(folder, &bootstrap, false);
        assert!(matches!(with_entries, Err(OwnerError::Missing(_))));
        // This case simulates a first start that crashed after it had created the log.
        start(folder, &bootstrap, true).unwrap();
    }
}
