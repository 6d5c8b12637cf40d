//! This file tests Raft calls between nodes, over real connections.

use std::time::Duration;

use bytes::Bytes;
use epoch_proto::raft::peer_service_client::PeerServiceClient;
use openraft::error::RPCError;
use openraft::network::RPCOption;
use openraft::{RaftNetwork as _, RaftNetworkFactory as _};
use tonic::Code;

use super::*;
use crate::peers::network::{Traffic, connect};
use crate::protocol::Forbidden;
use crate::test_node::{TestDialer, TestNode, blank, identity, log_id};
use crate::type_config::{AppendResponse, heartbeat};
use crate::types::{DiskPosition, LeaderId};

/// Requests `node`'s vote for term 5 in the name of `asking`'s process, whatever state that process is
/// in.
async fn ask_for_vote(node: &TestNode, asking: &TestNode) -> Result<(), Status> {
    let body = encode(&VoteRequest::new(Vote::new(5, asking.id), None)).unwrap();
    let envelope = asking.consensus.identity.envelope(node.id, body);
    let channel = connect(
        &TestDialer(asking.id),
        node.id,
        &node.addresses.peer,
        Traffic::Peer,
        crate::ConnectTries::default(),
    )
    .unwrap();
    let answer = PeerServiceClient::new(channel).vote(envelope).await;
    answer.map(drop)
}

/// Sends an append as openraft does. Every failure must make openraft back off.
async fn send(
    from: &TestNode,
    to: &TestNode,
    append: AppendRequest,
) -> Result<AppendResponse, String> {
    let mut peers = from.consensus.peers.clone();
    let mut client = peers.new_client(to.id, &to.addresses).await;
    let option = RPCOption::new(Duration::from_secs(1));
    let answer = client.append_entries(append, option).await;
    answer.map_err(|error| {
        assert!(matches!(error, RPCError::Unreachable(_)), "{error}");
        error.to_string()
    })
}

fn beat(prev: Option<LogId>) -> AppendRequest {
    heartbeat(Vote::new_committed(1, 1), prev)
}

/// Restarts node 2 on an empty disk, and has `witness` ping it.
async fn wipe_node_2(witness: &TestNode) -> DiskPosition {
    witness.protocol().rollback.assume_ended(2);
    witness.ping(&TestNode::start(2).await).await;
    witness.protocol().rollback.remembered_of_lost(2).unwrap()
}

#[test]
fn an_append_contradicts_an_applied_entry_that_it_would_replace() {
    let mut request = beat(Some(log_id(1, 4)));
    request.entries = vec![blank(1, 5), blank(3, 6)];
    for (term, index) in [(2, 3), (1, 4), (1, 5), (3, 6), (3, 7)] {
        assert!(!contradicts(&request, &log_id(term, index)), "{index}");
    }
    for index in 4..=7 {
        assert!(contradicts(&request, &log_id(2, index)), "{index}");
    }
}

#[tokio::test]
async fn a_message_from_another_node_than_its_certificate_names_is_refused() {
    let one = TestNode::start(1).await;
    let ping_as_node_2 = async |certificate| {
        let channel = connect(
            &TestDialer(certificate),
            1,
            &one.addresses.peer,
            Traffic::Peer,
            crate::ConnectTries::default(),
        )
        .unwrap();
        let ping = PingRequest {
            envelope: Some(identity(2).envelope(1, Bytes::new())),
            ..PingRequest::default()
        };
        PeerServiceClient::new(channel).ping(ping).await
    };
    ping_as_node_2(2).await.unwrap();
    let refused = ping_as_node_2(3).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);
    assert!(refused.message().contains("certificate"), "{refused}");
}

#[tokio::test]
async fn a_third_node_detects_that_a_follower_has_lost_an_acknowledged_entry() {
    let (leader, follower) = TestNode::pair().await;
    let third = TestNode::start(3).await;
    let mut append = beat(None);
    append.entries.push(blank(1, 0));
    send(&leader, &follower, append).await.unwrap();
    third.ping(&follower).await;
    // The follower returns on an empty disk. It sends the pings, as if nobody could connect to it.
    let wiped = TestNode::start(2).await;
    third.protocol().rollback.assume_ended(2);
    wiped.ping(&third).await;
    assert!(
        !third.protocol().rollback.is_lost(2),
        "not before it echoes a mark"
    );
    wiped.ping(&third).await;
    let why = wiped.consensus.own_loss().unwrap();
    assert!(why.contains("node 3 remembers"), "{why}");
    assert!(why.contains("log up to T1-N1-0"), "{why}");
    // The wiped node neither grants a vote nor receives one.
    for (node, asking, why) in [(&wiped, &third, &*why), (&third, &wiped, "node 2 has lost")] {
        let refused = ask_for_vote(node, asking).await.unwrap_err();
        assert_eq!(refused.code(), Code::FailedPrecondition);
        assert!(refused.message().contains(why), "{refused}");
    }
}

#[tokio::test]
async fn only_a_verified_process_gets_a_vote_and_its_request_is_remembered() {
    let one = TestNode::start(1).await;
    let two = TestNode::start(2).await;
    let refused = ask_for_vote(&one, &two).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unavailable);
    assert!(refused.message().contains("not verified"), "{refused}");
    one.ping(&two).await;
    ask_for_vote(&one, &two).await.unwrap();
    let DiskPosition { vote, last } = wipe_node_2(&one).await;
    assert_eq!((vote, last), (Some(LeaderId::new(5, 2)), None));
}

#[tokio::test]
async fn an_acknowledgement_is_remembered_when_it_is_counted() {
    let (one, two) = TestNode::pair().await;
    assert_eq!(
        send(&one, &two, beat(None)).await,
        Ok(AppendResponse::Success)
    );
    assert_eq!(wipe_node_2(&one).await.vote, Some(LeaderId::new(1, 1)));
    let refused = send(&one, &two, beat(None)).await.unwrap_err();
    assert!(refused.contains("node 2 has lost"), "{refused}");
}

/// Returns an append of the entry at `index`. It names the entry at `index - 1`, if there is one, as
/// its predecessor.
fn entry_at(index: u64) -> AppendRequest {
    let mut append = beat(index.checked_sub(1).map(|before| log_id(1, before)));
    append.entries.push(blank(1, index));
    append
}

#[tokio::test]
async fn a_commit_that_no_entries_follow_is_announced() {
    let (one, two) = TestNode::pair().await;
    let mut peers = one.consensus.peers.clone();
    let mut client = peers.new_client(two.id, &two.addresses).await;
    let mut send = async |append| {
        let option = RPCOption::new(Duration::from_secs(1));
        client.append_entries(append, option).await
    };
    for index in 0..3 {
        assert!(send(entry_at(index)).await.unwrap().is_success());
    }
    let mut notice = beat(Some(log_id(1, 2)));
    notice.leader_commit = notice.prev_log_id;
    let log = &one.consensus.peers.log;
    let last = notice.leader_commit;
    log.position.send_modify(|position| position.last = last);
    log.raft_committed.send_replace(last);
    assert!(send(notice.clone()).await.unwrap().is_success());
    let mut metrics = two.consensus.raft.metrics();
    let applied = metrics.wait_for(|now| now.last_applied == notice.leader_commit);
    applied.await.map(drop).unwrap();
}

#[tokio::test]
async fn each_append_on_a_stream_is_checked() {
    let (one, two) = TestNode::pair().await;
    let link = one.link_to(&two);
    assert!(link.append(entry_at(0)).await.unwrap().is_success());
    let mut foreign = entry_at(1);
    foreign.vote = Vote::new_committed(1, 3);
    let refused = epoch_core::error_chain(&link.append(foreign).await.unwrap_err());
    assert!(refused.contains("the vote is another node's"), "{refused}");
}

#[tokio::test]
async fn an_answer_of_an_unverified_process_does_not_count() {
    let (one, _two) = TestNode::pair().await;
    // Node 2 restarts without losing data. Its new process verifies node 1, but node 1 does not verify
    // the new process.
    let again = TestNode::start(2).await;
    again.ping(&one).await;
    assert_eq!(
        again
            .protocol()
            .rollback
            .admit(1, one.protocol().rollback.process()),
        Ok(())
    );
    let refused = send(&one, &again, beat(None)).await.unwrap_err();
    assert!(refused.contains("not verified"), "{refused}");
}

#[tokio::test]
async fn a_conflict_below_an_acknowledged_entry_never_reaches_openraft() {
    let (one, two) = TestNode::pair().await;
    let process = two.protocol().rollback.process();
    let last = log_id(1, 10);
    let recorded = one
        .protocol()
        .rollback
        .record(2, process, last.leader_id, Some(last));
    recorded.unwrap();
    let ordinary = send(&one, &two, beat(Some(log_id(1, 11)))).await;
    assert_eq!(ordinary, Ok(AppendResponse::Conflict));
    let refused = send(&one, &two, beat(Some(last))).await.unwrap_err();
    assert!(refused.contains("node 2 has lost"), "{refused}");
    assert!(one.protocol().rollback.is_lost(2));
}

#[tokio::test]
async fn a_lost_node_sends_nothing() {
    let (one, two) = TestNode::pair().await;
    one.protocol()
        .rollback
        .mark_self_lost(2, &DiskPosition::default());
    let request = VoteRequest::new(Vote::new(5, 1), None);
    let refused = one.link_to(&two).request_vote(&request).await.unwrap_err();
    assert_eq!(refused.to_string(), Forbidden::OwnLoss.to_string());
    send(&one, &two, beat(None)).await.unwrap_err();
}

#[tokio::test]
async fn a_process_that_cannot_read_the_lowest_served_format_is_refused_until_its_upgrade() {
    // Node 1 has verified node 2's process, as it would have before its own upgrade.
    let (one, two) = TestNode::pair().await;
    let mut client = two.link_to(&one).client(Traffic::Peer).unwrap();
    let mut introduction = two.consensus.peers.gossip.introduction_for(1).unwrap();
    introduction.formats.as_mut().unwrap().highest = 4;
    for introduction in [Some(introduction), None] {
        let ping = two.consensus.ping_request(1, introduction);
        let refused = client.ping(ping).await.unwrap_err();
        assert_eq!(refused.code(), Code::PermissionDenied);
        assert!(refused.message().contains("upgrade step"), "{refused}");
    }
    let refused = ask_for_vote(&one, &two).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);
    let campaign = VoteRequest::new(Vote::new(5, 1), None);
    let unsent = one.link_to(&two).request_vote(&campaign).await.unwrap_err();
    assert!(unsent.to_string().contains("upgrade step"), "{unsent}");

    let upgraded = two.after_a_crash().await;
    one.ping(&upgraded).await;
    one.link_to(&upgraded).check_may_send().unwrap();
}
