//! Another root key cuts a follower off, until something fresh shows that its pin still counts.

use super::*;
use crate::v1::{GetRequest, ProveQuorumRequest};

fn new_root(incarnation: u8) -> RootKey {
    let old = root(incarnation);
    RootKey::from_seed(old.pin().cluster, old.incarnation(), &[101; 32]).unwrap()
}

/// Makes `node` one of a cluster that was restored under a new root key.
async fn become_rival(node: &FakeNode) {
    serve(node, &[&first_of(&new_root(2), &[(1, 7)])]);
    node.script().cluster = Some(cluster_name(10, 2));
    node.script().prover = Some(key(7));
    node.hang_up().await;
}

/// Makes `node` one of the first incarnation, which proves nothing.
async fn come_back(node: &FakeNode, chain: &[&SignedBundle]) {
    serve(node, chain);
    node.script().cluster = Some(cluster_name(10, 1));
    node.script().prover = None;
    node.hang_up().await;
}

/// Whether the follower refuses a valid certificate, after it has fetched from every node.
async fn refuses_soon(follower: &TrustFollower) -> bool {
    sleep(INTERVAL_MAX * 4).await;
    let rejected = rejection(follower, &certificate(1, 2, 0)).await;
    let expected = follower.is_cut_off().then_some(VerifyError::NoBundle);
    assert_eq!(rejected, expected);
    follower.is_cut_off()
}

#[tokio::test(start_paused = true)]
async fn a_missed_root_key_cuts_off_only_once_an_unknown_key_signs() {
    let old = first(1);
    let (node, follower) = following(&[&old]).await;
    for (since_s, is_cut_off) in [(now_s() + 3_600, false), (0, true)] {
        let mut keys = keys(&[(1, 4), (1, 1), (2, 2), (3, 3)]);
        keys[0].since_s = since_s;
        let new = new_root(1).sign_replacement(old.bundle(), now_s(), keys);
        serve(&node, &[&new.unwrap()]);
        assert_eq!(refuses_soon(&follower).await, is_cut_off);
    }
    follower.repin(new_root(1).pin().into()).await.unwrap();
    assert!(!refuses_soon(&follower).await);
}

#[tokio::test(start_paused = true)]
async fn after_a_trial_restore_only_a_fresh_proof_by_a_node_ends_the_cut_off() {
    let old = first(1);
    let (node, follower) = following(&[&old]).await;
    become_rival(&node).await;
    assert!(refuses_soon(&follower).await);
    come_back(&node, &[&old]).await;
    node.script().prover = Some(key(1));
    // These are a node that a restore left behind, and a node of version 0.2.0.
    for reply in [Refuse(Reason::NoLeader), Proxy(tonic::Code::Unimplemented)] {
        node.reply::<ProveQuorumRequest>(&[reply]);
        assert!(refuses_soon(&follower).await);
    }
    node.reply::<ProveQuorumRequest>(&[Serve]);
    let earlier = node.requests::<ProveQuorumRequest>().pop().unwrap();
    node.script().replayed_challenge = Some(earlier.challenge);
    assert!(refuses_soon(&follower).await);
    node.script().replayed_challenge = None;
    // Key 100 is the pinned root key.
    for (key_number, is_cut_off) in [(100, true), (7, true), (1, false)] {
        node.script().prover = Some(key(key_number));
        assert_eq!(refuses_soon(&follower).await, is_cut_off);
    }
    let proofs = node.count::<ProveQuorumRequest>();
    assert!(!refuses_soon(&follower).await);
    assert_eq!(node.count::<ProveQuorumRequest>(), proofs);
}

#[tokio::test(start_paused = true)]
async fn beside_a_rival_the_old_chain_counts_only_with_a_quorum() {
    let [old, rival] = nodes();
    come_back(&old, &[&first(1)]).await;
    old.script().prover = Some(key(1));
    become_rival(&rival).await;
    let follower = start(&[&old, &rival], TrustSettings::default()).await;
    for _ in 0..30 {
        assert_eq!(rejection(&follower, &certificate(1, 1, 0)).await, None);
        sleep(SECOND).await;
    }
    old.reply::<ProveQuorumRequest>(&[Refuse(Reason::NoQuorum)]);
    assert!(refuses_soon(&follower).await);
}

#[tokio::test(start_paused = true)]
async fn without_a_proof_only_a_bundle_from_after_the_rival_ends_the_cut_off() {
    let folder = tempfile::tempdir().unwrap();
    let settings = || TrustSettings {
        file: Some(folder.path().join("trust.json")),
        ..TrustSettings::default()
    };
    let [node, silent] = nodes();
    silent.reply::<BundleRequest>(&[Refuse(Reason::NoLeader)]);
    let is_cut_off = async || {
        let is_cut_off = start(&[&node], settings()).await.is_cut_off();
        assert_eq!(start(&[&silent], settings()).await.is_cut_off(), is_cut_off);
        is_cut_off
    };
    let [old, missed] = rotated();
    serve(&node, &[&old]);
    assert!(!is_cut_off().await);
    become_rival(&node).await;
    assert!(is_cut_off().await);
    // A node that the restore has left behind may have a bundle that the follower has missed.
    for chain in [&[&old][..], &[&old, &missed]] {
        come_back(&node, chain).await;
        assert!(is_cut_off().await);
    }

    let mark = folder.path().join("trust.json.cut-off");
    let content = std::fs::read(&mark).unwrap();
    let keys = missed.bundle().keys().to_vec();
    let later = root(1).sign_next(missed.bundle(), now_s() + 3_600, keys);
    serve(&node, &[&later.unwrap()]);
    assert!(!is_cut_off().await);
    assert!(!mark.exists());
    // A crash can undo the removal.
    std::fs::write(&mark, content).unwrap();
    assert!(!is_cut_off().await);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_has_met_a_trial_restore_returns_to_the_cluster_that_proves_a_quorum() {
    let node = FakeNode::start();
    let old = first(1);
    serve(&node, &[&old]);
    let client = client(&[&node]);
    let follower = TrustFollower::start(
        client.clone(),
        root(1).pin().into(),
        TrustSettings::default(),
    );
    let follower = follower.await.unwrap();
    let refusal = async || {
        let read = client.get(GetRequest::default()).await;
        read.err().map(|error| error.reason())
    };
    // The trial is over before the follower's next fetch.
    become_rival(&node).await;
    assert_eq!(refusal().await, None);
    come_back(&node, &[&old]).await;
    assert!(!refuses_soon(&follower).await);
    assert_eq!(refusal().await, Some(Some(Reason::WrongCluster)));
    node.script().prover = Some(key(1));
    assert!(!refuses_soon(&follower).await);
    assert_eq!(refusal().await, None);
}
