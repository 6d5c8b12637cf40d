//! Fetches a peer's snapshot before Raft starts. A node needs this if its own snapshots and its state
//! cache all end before its log begins.
//!
//! Invariant: the fetched snapshot reaches the log's purge point, and the node keeps its own log and
//! vote. So it still has all that it acknowledged. If it started with an empty folder instead, its
//! peers would declare it lost.

use std::collections::BTreeMap;

use epoch_core::NodeId;
use epoch_proto::raft::peer_service_client::PeerServiceClient;
use epoch_proto::raft::snapshot_part;
use epochd_machine::Unreadable;

use crate::Dialer;
use crate::peers::identity::NodeIdentity;
use crate::peers::network::{PEER_MESSAGE_BYTES_MAX, Traffic, connect};
use crate::peers::snapshot_receive::{ReceiveError, receive};
use crate::storage::snapshots::SnapshotStore;
use crate::storage::stored_snapshot::StoredSnapshot;
use crate::timing::{FETCH_PAUSE_MAX, FETCH_PAUSE_MIN};
use crate::types::RaftSnapshotMeta;
use crate::wire::{self, WireError, decode};

/// How many rounds pass before an unchanged failure is logged again: about half a minute.
const ROUNDS_BETWEEN_REPORTS: u32 = 6;

/// Why a peer's snapshot was not fetched.
#[derive(Debug, thiserror::Error)]
enum SnapshotFetchError {
    #[error(transparent)]
    Format(#[from] Unreadable),
    #[error("its address does not parse")]
    Address(#[from] tonic::transport::Error),
    #[error("{}", .0.message())]
    Status(#[from] Box<tonic::Status>),
    #[error("the request does not encode")]
    Request(#[source] WireError),
    #[error("its first message is not a snapshot's head")]
    Head,
    #[error("its snapshot reaches index {0} only")]
    Behind(u64),
}

/// Fetches a snapshot that reaches index `at_least`, verifies it and stores it. Tries the addresses
/// in turn until one has it. Gives up only if this version cannot read the cluster's format.
pub(crate) async fn fetch_snapshot(
    identity: NodeIdentity,
    dialer: &dyn Dialer,
    peers: &[(NodeId, String)],
    snapshots: &SnapshotStore,
    at_least: u64,
) -> Result<StoredSnapshot, Unreadable> {
    let mut reported = BTreeMap::new();
    let mut pause = FETCH_PAUSE_MIN;
    let mut round = 0_u32;
    loop {
        round = round.wrapping_add(1);
        if round.is_multiple_of(ROUNDS_BETWEEN_REPORTS) {
            reported.clear();
        }
        for (peer, address) in peers {
            let why = match fetch_from(identity, dialer, *peer, address, snapshots, at_least).await
            {
                Ok(stored) => {
                    tracing::info!(node = identity.me, peer, "snapshot fetched");
                    return Ok(stored);
                }
                Err(SnapshotFetchError::Format(unreadable)) => return Err(unreadable),
                Err(error) => error.to_string(),
            };
            if reported.get(&(peer, address)) != Some(&why) {
                tracing::warn!(
                    node = identity.me,
                    peer,
                    address,
                    why,
                    "no snapshot that reaches index {at_least} from this peer: retrying. A peer that \
                     has no state itself accepts no connections"
                );
                reported.insert((peer, address), why);
            }
        }
        tokio::time::sleep(pause).await;
        pause = FETCH_PAUSE_MAX.min(pause * 2);
    }
}

async fn fetch_from(
    identity: NodeIdentity,
    dialer: &dyn Dialer,
    peer: NodeId,
    address: &str,
    snapshots: &SnapshotStore,
    at_least: u64,
) -> Result<StoredSnapshot, SnapshotFetchError> {
    let channel = connect(
        dialer,
        peer,
        address,
        Traffic::Bulk,
        crate::ConnectTries::default(),
    )?;
    let mut client =
        PeerServiceClient::new(channel).max_decoding_message_size(PEER_MESSAGE_BYTES_MAX);
    let body = wire::encode(&at_least).map_err(SnapshotFetchError::Request)?;
    let envelope = identity.envelope(peer, body);
    let parts = client.fetch_snapshot(envelope).await.map_err(Box::new)?;
    let mut parts = parts.into_inner();
    let first = parts.message().await.map_err(Box::new)?;
    let Some(snapshot_part::Part::Envelope(head)) = first.and_then(|message| message.part) else {
        return Err(SnapshotFetchError::Head);
    };
    identity.check(&head).map_err(Box::new)?;
    let meta: RaftSnapshotMeta =
        decode(&head.body).map_err(|_malformed| SnapshotFetchError::Head)?;
    match meta.last_log_id {
        Some(last) if last.index >= at_least => {}
        last => {
            return Err(SnapshotFetchError::Behind(
                last.map_or(0, |last| last.index),
            ));
        }
    }
    match receive(snapshots, meta, parts).await {
        Ok(stored) => Ok(stored),
        Err(ReceiveError::Format(unreadable)) => Err(unreadable.into()),
        Err(error) => Err(Box::new(tonic::Status::from(error)).into()),
    }
}

#[cfg(test)]
mod tests {
    use epochd_store::{RealFs, snapshot};

    use super::*;
    use crate::test_node::{TestDialer, TestNode, identity, log_id};
    use crate::types::DiskPosition;

    const ME: NodeId = 3;

    fn open(folder: &tempfile::TempDir) -> SnapshotStore {
        SnapshotStore::new(snapshot::Snapshots::open(RealFs::shared(), folder.path()).unwrap())
    }

    #[tokio::test]
    async fn peers_are_tried_in_turn_until_one_has_a_snapshot() {
        let none = TestNode::start(1).await;
        let later = TestNode::start(2).await;
        let mut members = vec![(0, String::new())];
        members.extend([&none, &later].map(|peer| (peer.id, peer.addresses.peer.clone())));
        let folder = tempfile::tempdir().unwrap();
        let dialer = TestDialer(ME);
        let snapshots = open(&folder);
        let mut fetching = Box::pin(fetch_snapshot(
            identity(ME),
            &dialer,
            &members,
            &snapshots,
            7,
        ));
        let early = tokio::time::timeout(FETCH_PAUSE_MIN, &mut fetching).await;
        assert!(early.is_err(), "there was none");
        later.make_snapshot(7);
        for stored in [fetching.await.unwrap(), open(&folder).newest().unwrap()] {
            assert_eq!(stored.load().unwrap().1.last_log_id, Some(log_id(2, 7)));
        }
    }

    #[tokio::test]
    async fn a_snapshot_is_not_fetched_if_it_is_behind_foreign_damaged_or_from_a_lost_node() {
        let peer = TestNode::start(1).await;
        peer.make_snapshot(7);
        let refused = async |me, at_least, expected| {
            let folder = tempfile::tempdir().unwrap();
            let address = &peer.addresses.peer;
            let snapshots = open(&folder);
            let dialer = TestDialer(ME);
            let fetched = fetch_from(me, &dialer, peer.id, address, &snapshots, at_least).await;
            let Err(SnapshotFetchError::Status(status)) = fetched else {
                panic!("{fetched:?}")
            };
            assert_eq!(status.code(), expected, "{status}");
            assert!(snapshots.newest().is_none());
            assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
        };
        refused(identity(ME), 8, tonic::Code::NotFound).await;
        assert!(peer.consensus.snapshots.take_request());
        let mut stranger = identity(ME);
        stranger.cluster_id.0 = uuid::Uuid::from_u128(99);
        refused(stranger, 7, tonic::Code::PermissionDenied).await;
        peer.damage_snapshot();
        refused(identity(ME), 7, tonic::Code::DataLoss).await;
        peer.protocol()
            .rollback
            .mark_self_lost(2, &DiskPosition::default());
        refused(identity(ME), 7, tonic::Code::FailedPrecondition).await;
    }
}
