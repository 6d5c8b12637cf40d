//! Writes the data folder of a restored node, as if the node had just installed a snapshot.
//!
//! Invariant: all nodes of a restored cluster get the same state under the same log id. Raft
//! assumes that equal log ids mean equal contents, so it would never repair a difference.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use epoch_core::NodeId;
use epochd_machine::State;
use epochd_store::snapshot::{self, SnapshotMeta, WriteSnapshotError};
use epochd_store::{Log, LogOptions, LogWriteError, OpenError, RealFs};
use openraft::Membership;

use crate::Bootstrap;
use crate::storage::folder_owner::{OwnerCheck, OwnerError};
use crate::storage::snapshots::{applied_of, meta_of};
use crate::types::{Addresses, AppliedMeta, LeaderId, LogId, StoredMembership};
use crate::wire::{self, WireError};

/// Why a restored node's folder was not written.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum BeginError {
    #[error(transparent)]
    Owner(#[from] OwnerError),
    #[error(transparent)]
    Log(#[from] OpenError),
    #[error(transparent)]
    Purge(#[from] LogWriteError),
    #[error(transparent)]
    Snapshot(#[from] WriteSnapshotError),
    #[error("the log id or the membership does not encode")]
    Codec(#[from] WireError),
}

/// Writes the folder of `bootstrap`'s node: a snapshot of `state` at `index`, and a log that
/// continues after it. Every node of the cluster must get the same state and index. Fails if the
/// folder has been used by a node before.
pub fn write_restored_folder(
    folder: &Path,
    bootstrap: &Bootstrap,
    state: &State,
    index: u64,
) -> Result<(), BeginError> {
    let owner = OwnerCheck::begin(RealFs::shared(), folder, bootstrap)?;
    let mut log = Log::open(RealFs::shared(), &folder.join("log"), LogOptions::default())?;
    owner.finish(true, false)?;
    // This log id sorts before every real leader's entries, because terms begin at 1.
    let last = LogId::new(LeaderId::new(0, 0), index);
    let voters: BTreeSet<_> = bootstrap.nodes.keys().copied().collect();
    let members = Membership::new(vec![voters], bootstrap.nodes.clone());
    let applied = AppliedMeta {
        last_log_id: Some(last),
        membership: StoredMembership::new(Some(last), members),
    };
    let fs = RealFs::shared();
    let snapshots = folder.join("snapshots");
    snapshot::write(&fs, &snapshots, state, &meta_of(&applied)?, &mut || {})?;
    log.purge_to(index, wire::encode(&last)?)?;
    Ok(())
}

/// Returns the voters in a backup, with their addresses. If the backup was taken during a membership
/// change, these are the new voters.
pub fn voters_of(backup: &SnapshotMeta) -> Result<BTreeMap<NodeId, Addresses>, WireError> {
    let applied = applied_of(backup)?;
    let membership = applied.membership.membership();
    let voters = membership.get_joint_config().last().into_iter().flatten();
    let known = voters.filter_map(|id| Some((*id, membership.get_node(id)?.clone())));
    Ok(known.collect())
}
