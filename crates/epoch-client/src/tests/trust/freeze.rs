//! After a freeze or a restart, a follower uses its old bundle only if the cluster is down.

use super::*;

/// Starts a follower of `nodes`, which serve `bundle`, on a machine that the test can suspend.
async fn suspendable(
    nodes: &[&FakeNode],
    bundle: &SignedBundle,
) -> (SuspendableClock, TrustFollower) {
    for node in nodes {
        serve(node, &[bundle]);
    }
    let clock = SuspendableClock::default();
    let client = client_with(nodes, clock.options());
    let started =
        TrustFollower::start(client, root(1).pin().into(), TrustSettings::default()).await;
    (clock, started.unwrap())
}

async fn assert_key_1_is_retired(follower: &TrustFollower) {
    let rejected = rejection(follower, &certificate(1, 1, 0)).await;
    assert!(matches!(rejected, Some(VerifyError::UnknownKey { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_key_that_was_retired_during_a_freeze_is_refused_though_the_first_fetches_fail() {
    let failed = Proxy(tonic::Code::Unavailable);
    for replies in [
        &[Serve][..],
        &[failed, Serve],
        &[Silence, failed, Silence, failed, Serve],
    ] {
        let node = FakeNode::start();
        let [old, new] = rotated();
        let (clock, follower) = suspendable(&[&node], &old).await;
        assert_eq!(rejection(&follower, &certificate(1, 1, 0)).await, None);
        clock.suspend(SECOND * 15);
        serve(&node, &[&old, &new]);
        node.reply::<BundleRequest>(replies);
        assert_key_1_is_retired(&follower).await;
        assert_eq!(node.script().connects, 2, "the old connection may be dead");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guards_verifier_waits_for_the_fetch_after_a_freeze() {
    let node = FakeNode::start();
    let [old, new] = rotated();
    let (clock, follower) = suspendable(&[&node], &old).await;
    node.reply::<BundleRequest>(&[Late(200)]);
    serve(&node, &[&old, &new]);
    clock.suspend(SECOND * 15);
    let verified = follower
        .verifier()
        .verify(&certificate(1, 1, 0), now_s() * 1_000);
    assert!(matches!(verified, Err(VerifyError::UnknownKey { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_lags_does_not_end_the_wait_after_a_freeze() {
    for lagging in 0..3 {
        let nodes: [FakeNode; 3] = nodes();
        let [old, new] = rotated();
        let (clock, follower) = suspendable(&nodes.each_ref(), &old).await;
        clock.suspend(SECOND * 15);
        for (_, node) in nodes.iter().enumerate().filter(|(at, _)| *at != lagging) {
            serve(node, &[&old, &new]);
        }
        assert_key_1_is_retired(&follower).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_lags_does_not_end_the_wait_while_the_others_fail() {
    let nodes: [FakeNode; 3] = nodes();
    let [old, new] = rotated();
    let (clock, follower) = suspendable(&nodes.each_ref(), &old).await;
    clock.suspend(SECOND * 15);
    let failed = Proxy(tonic::Code::Unavailable);
    for node in &nodes[1..] {
        serve(node, &[&old, &new]);
        node.reply::<BundleRequest>(&[failed, failed, failed, Serve]);
    }
    assert_key_1_is_retired(&follower).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_lags_is_not_trusted_for_being_the_first_to_answer_after_a_start() {
    let [lagging, current, down] = nodes();
    let [old, new] = rotated();
    let failed = Proxy(tonic::Code::Unavailable);
    serve(&lagging, &[&old]);
    lagging.reply::<BundleRequest>(&[failed, Serve]);
    serve(&current, &[&old, &new]);
    current.reply::<BundleRequest>(&[failed, failed, failed, Serve]);
    down.script().down = true;
    let follower = start(&[&lagging, &current, &down], TrustSettings::default()).await;
    assert_key_1_is_retired(&follower).await;
}

#[tokio::test(start_paused = true)]
async fn after_a_freeze_neither_a_silent_node_nor_an_overtaken_one_delays_the_majority() {
    for silent in 0..3 {
        let nodes: [FakeNode; 3] = nodes();
        let [old, new] = rotated();
        let (clock, follower) = suspendable(&nodes.each_ref(), &old).await;
        clock.suspend(SECOND * 15);
        nodes[silent].reply::<BundleRequest>(&[Silence]);
        nodes[(silent + 1) % 3].reply::<BundleRequest>(&[Late(100)]);
        serve(&nodes[(silent + 2) % 3], &[&old, &new]);
        let began = Instant::now();
        assert_eq!(rejection(&follower, &certificate(1, 4, 0)).await, None);
        assert_eq!(began.elapsed().as_secs(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn without_a_majority_the_newest_bundle_of_a_minority_is_used_after_the_wait() {
    let nodes: [FakeNode; 3] = nodes();
    let [old, new] = rotated();
    let (clock, follower) = suspendable(&nodes.each_ref(), &old).await;
    clock.suspend(SECOND * 15);
    serve(&nodes[0], &[&old, &new]);
    for node in &nodes[1..] {
        node.reply::<BundleRequest>(&[Silence]);
    }
    let began = Instant::now();
    assert_eq!(rejection(&follower, &certificate(1, 4, 0)).await, None);
    assert_eq!(began.elapsed().as_secs(), 10);
}

#[tokio::test(start_paused = true)]
async fn a_proof_of_a_quorum_ends_the_wait_although_most_endpoints_are_dead() {
    let nodes: [FakeNode; 3] = nodes();
    let (clock, follower) = suspendable(&nodes.each_ref(), &first(1)).await;
    clock.suspend(SECOND * 15);
    nodes[0].script().prover = Some(key(1));
    for node in &nodes[1..] {
        node.reply::<BundleRequest>(&[Proxy(tonic::Code::Unavailable)]);
    }
    let began = Instant::now();
    assert_eq!(rejection(&follower, &certificate(1, 1, 0)).await, None);
    assert_eq!(began.elapsed().as_secs(), 0);
}

#[tokio::test(start_paused = true)]
async fn an_answer_from_before_a_freeze_does_not_count() {
    // In the second round, the freeze hits the fetch that makes up for an earlier freeze.
    for earlier_freeze in [Duration::ZERO, MAX_AGE] {
        let node = FakeNode::start();
        let [old, new] = rotated();
        let (clock, follower) = suspendable(&[&node], &old).await;
        clock.suspend(earlier_freeze);
        node.reply::<BundleRequest>(&[Late(1_500), Serve]);
        node.received::<BundleRequest>(2).await;
        clock.suspend(SECOND * 2);
        serve(&node, &[&old, &new]);
        assert_key_1_is_retired(&follower).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_stored_bundle_is_not_used_just_because_the_first_fetch_has_failed() {
    let folder = tempfile::tempdir().unwrap();
    let settings = || TrustSettings {
        file: Some(folder.path().join("trust.json")),
        ..TrustSettings::default()
    };
    let node = FakeNode::start();
    let [old, new] = rotated();
    serve(&node, &[&old]);
    drop(start(&[&node], settings()).await);
    serve(&node, &[&old, &new]);
    node.reply::<BundleRequest>(&[Refuse(Reason::NoLeader), Serve]);
    assert_key_1_is_retired(&start(&[&node], settings()).await).await;
}

#[tokio::test(start_paused = true)]
async fn while_the_cluster_is_down_a_freeze_costs_one_bounded_wait() {
    for reply in [Silence, Refuse(Reason::NoLeader)] {
        let nodes: [FakeNode; 3] = nodes();
        let (clock, follower) = suspendable(&nodes.each_ref(), &first(1)).await;
        for node in &nodes {
            node.reply::<BundleRequest>(&[reply]);
        }
        clock.suspend(MAX_AGE);
        let token = certificate(1, 1, 0);
        for call in 0..60 {
            let began = Instant::now();
            assert_eq!(rejection(&follower, &token).await, None);
            assert_eq!(began.elapsed().as_secs(), if call == 0 { 10 } else { 0 });
            sleep(SECOND).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_cluster_is_not_down_before_every_node_was_tried() {
    let node = FakeNode::start();
    serve(&node, &[&first(1)]);
    let clock = SuspendableClock::default();
    let options = Options {
        attempt_timeout: SECOND * 14,
        ..clock.options()
    };
    let client = client_with(&[&node], options);
    let started =
        TrustFollower::start(client, root(1).pin().into(), TrustSettings::default()).await;
    let follower = started.unwrap();
    node.reply::<BundleRequest>(&[Silence]);
    clock.suspend(MAX_AGE);
    let token = certificate(1, 1, 0);
    let rejected = rejection(&follower, &token).await;
    assert_eq!(rejected, Some(VerifyError::NoBundle));
    sleep(SECOND * 5).await;
    assert_eq!(rejection(&follower, &token).await, None);
}
