//! Golden bytes: every release sends and stores exactly these.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use epoch_core::NodeId;
use openraft::raft::{SnapshotResponse, VoteRequest, VoteResponse};
use openraft::{EntryPayload, Membership};

use super::*;
use crate::type_config::{AppendRequest, AppendResponse, LogEntry, Proposal};
use crate::types::{
    Addresses, AppliedMeta, DiskPosition, LeaderId, LogId, RaftSnapshotMeta, StoredMembership, Vote,
};

const VOTE: &str = "07 02 01";
const LOG_ID: &str = "06 03 ac02";
const MEMBERSHIP: &str = "02 0101 020102 02 01 0163 0170 0161 02 0163 0170 0161";

fn vote() -> Vote {
    Vote::new_committed(7, 2)
}

fn log_id() -> LogId {
    LogId::new(LeaderId::new(6, 3), 300)
}

fn membership() -> Membership<NodeId, Addresses> {
    let node = Addresses {
        client: "c".to_owned(),
        peer: "p".to_owned(),
        admin: "a".to_owned(),
    };
    let voters = vec![BTreeSet::from([1]), BTreeSet::from([1, 2])];
    Membership::new(voters, BTreeMap::from([(1, node.clone()), (2, node)]))
}

fn assert_bytes<T: Wire>(value: &T, expected: &str) {
    let bytes = encode(value).unwrap();
    let mut found = String::new();
    bytes
        .iter()
        .for_each(|byte| write!(found, "{byte:02x}").unwrap());
    assert_eq!(found, expected.replace(' ', ""));
    assert_eq!(encode(&decode::<T>(&bytes).unwrap()).unwrap(), bytes);
    assert!(decode::<T>(&[&bytes[..], &[0]].concat()).is_err());
    assert!((0..bytes.len()).all(|cut| decode::<T>(&bytes[..cut]).is_err()));
}

#[test]
fn the_bytes_of_an_append_and_its_answers_never_change() {
    let payloads = [
        EntryPayload::Blank,
        EntryPayload::Normal(Proposal(Bytes::from_static(b"EPB"))),
        EntryPayload::Membership(membership()),
    ];
    let entry = |payload| LogEntry {
        log_id: log_id(),
        payload,
    };
    let append = AppendRequest {
        vote: vote(),
        prev_log_id: Some(log_id()),
        entries: payloads.map(entry).into(),
        leader_commit: None,
    };
    let entries = format!("03 {LOG_ID} 00 {LOG_ID} 01 03455042 {LOG_ID} 02 {MEMBERSHIP}");
    assert_bytes(&append, &format!("{VOTE} 01 {LOG_ID} {entries} 00"));
    assert_bytes(&AppendResponse::Success, "00");
    let partial = AppendResponse::PartialSuccess(Some(log_id()));
    assert_bytes(&partial, &format!("01 01 {LOG_ID}"));
    assert_bytes(&AppendResponse::Conflict, "02");
    assert_bytes(&AppendResponse::HigherVote(vote()), &format!("03 {VOTE}"));
}

#[test]
fn the_bytes_of_an_election_never_change() {
    let request = VoteRequest::new(Vote::new(7, 2), Some(log_id()));
    assert_bytes(&request, &format!("07 02 00 01 {LOG_ID}"));
    let response = VoteResponse {
        vote: vote(),
        vote_granted: true,
        last_log_id: None,
    };
    assert_bytes(&response, &format!("{VOTE} 01 00"));
}

#[test]
fn the_bytes_of_a_snapshots_metadata_never_change() {
    let applied = AppliedMeta {
        last_log_id: Some(log_id()),
        membership: StoredMembership::new(None, membership()),
    };
    let bytes = format!("01 {LOG_ID} 00 {MEMBERSHIP}");
    assert_bytes(&applied, &bytes);
    let meta = RaftSnapshotMeta {
        last_log_id: applied.last_log_id,
        last_membership: applied.membership,
        snapshot_id: "id".to_owned(),
    };
    assert_bytes(&(vote(), meta), &format!("{VOTE} {bytes} 02 6964"));
    assert_bytes(&SnapshotResponse::new(vote()), VOTE);
}

#[test]
fn the_bytes_and_the_json_of_a_disk_position_never_change() {
    let position = DiskPosition {
        vote: Some(*vote().leader_id()),
        last: Some(log_id()),
    };
    assert_bytes(&position, &format!("01 07 02 01 {LOG_ID}"));
    let json = r#"{"vote":{"term":7,"node_id":2},"last":{"leader_id":{"term":6,"node_id":3},"index":300}}"#;
    assert_eq!(serde_json::to_string(&position).unwrap(), json);
    assert_eq!(
        serde_json::from_str::<DiskPosition>(json).unwrap(),
        position
    );
}
