//! A client stays with the cluster that it first reached, and no call waits for a leader hint.

use epoch_proto::{CLUSTER_HEADER, ClusterName};
use tonic::Code;

use super::*;

const WRONG_CLUSTER: ErrorKind = ErrorKind::Refused(Reason::WrongCluster);

fn options() -> Options {
    SuspendableClock::default().options()
}

fn node_of(cluster: ClusterName) -> FakeNode {
    let node = FakeNode::start();
    node.script().cluster = Some(cluster);
    node
}

async fn acquire(client: &Client) -> Result<v1::Grant, Error> {
    client.acquire(AcquireRequest::default()).await
}

#[tokio::test(start_paused = true)]
async fn a_hint_is_followed_only_to_the_same_incarnation_of_the_same_cluster() {
    let nameless = FakeNode::start();
    nameless.script().cluster = None;
    for (case, (hinted, is_followed)) in [
        (node_of(cluster_name(10, 2)), true),
        (node_of(cluster_name(11, 2)), false),
        (node_of(cluster_name(10, 3)), false),
        (nameless, false),
    ]
    .into_iter()
    .enumerate()
    {
        let tunnel = node_of(cluster_name(10, 2));
        tunnel.script().leader = Some(hinted.endpoint.clone());
        let client = client_among(&[&tunnel], &[&tunnel, &hinted], options());
        let session = open(&client).await;
        settle().await;
        session.acquire(&scope("s")).await.unwrap().keep();
        let at_tunnel = tunnel.count::<AcquireRequest>();
        assert_eq!(at_tunnel, usize::from(!is_followed), "case {case}");
        let calls = hinted.count::<AcquireRequest>() + hinted.count::<KeepAliveRequest>();
        assert_eq!(calls > 0, is_followed, "case {case}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_hint_to_an_address_that_drops_packets_delays_no_call_and_is_followed_once_it_answers() {
    for is_configured in [false, true] {
        let [tunnel, leader] = nodes();
        tunnel.script().leader = Some(leader.endpoint.clone());
        leader.script().drops_packets = true;
        let network = [&tunnel, &leader];
        let client = client_among(&network[..=usize::from(is_configured)], &network, options());
        for _ in 0..120 {
            // Paused time passes only while the call waits for a timer.
            let began = Instant::now();
            acquire(&client).await.unwrap();
            assert_eq!(began.elapsed(), Duration::ZERO);
            sleep(SECOND).await;
        }
        assert!(leader.script().connects < 10, "the checks grow rarer");
        leader.script().drops_packets = false;
        sleep(SECOND * 60).await;
        acquire(&client).await.unwrap();
        client.find_leader().await;
        acquire(&client).await.unwrap();
        assert_eq!(leader.count::<AcquireRequest>(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn an_endpoint_of_another_cluster_is_skipped_and_never_sees_the_token() {
    let [mut own, mut other, mut spare] = nodes();
    other.script().cluster = Some(cluster_name(11, 1));
    // Use loopback addresses, because in plaintext the client sends a token only to this host.
    for (node, port) in [&mut own, &mut other, &mut spare].into_iter().zip(1..) {
        node.endpoint = format!("127.0.0.1:{port}").parse().unwrap();
    }
    let token = Some("s3cret".parse().unwrap());
    let client = client_with(&[&own, &other, &spare], Options { token, ..options() });
    own.script().leader = Some(own.endpoint.clone());
    own.reply::<AcquireRequest>(&[Serve, Silence]);
    for _ in 0..2 {
        acquire(&client).await.unwrap();
    }
    let calls = [&other, &spare].map(FakeNode::count::<AcquireRequest>);
    assert_eq!(calls, [0, 1]);
    // When the leader was silent, the client asked both other nodes for its successor.
    let sent = |node: &FakeNode, header| {
        let checks = &node.script().health_checks;
        checks.iter().any(|headers| headers.contains_key(header))
    };
    assert!(sent(&spare, "authorization") && sent(&spare, CLUSTER_HEADER));
    assert!(sent(&other, "te") && !sent(&other, "authorization"));
}

#[tokio::test(start_paused = true)]
async fn a_new_cluster_at_the_same_address_gets_no_call_and_the_error_says_so() {
    let node = node_of(cluster_name(11, 1));
    let client = client(&[&node]);
    let session = open(&client).await;
    node.received::<KeepAliveRequest>(1).await;
    node.script().cluster = Some(cluster_name(10, 1));
    node.hang_up().await;

    let error = acquire(&client).await.unwrap_err();
    assert_eq!(
        (error.kind(), error.outcome_unknown()),
        (WRONG_CLUSTER, false)
    );
    for id in [10, 11].map(|cluster| cluster_name(cluster, 1).cluster.to_string()) {
        assert!(error.to_string().contains(&id), "{error}");
    }
    let error = client.watch(Watched::All, None).await.unwrap_err();
    assert_eq!(error.reason(), Some(Reason::WrongCluster));
    assert_eq!(session.loss(), Some(Loss::Lapsed));
    assert_eq!(node.count::<KeepAliveRequest>(), 1);
    assert_eq!(
        node.count::<AcquireRequest>() + node.count::<v1::WatchRequest>(),
        0
    );
}

#[tokio::test(start_paused = true)]
async fn a_client_moves_on_to_a_restore_and_never_back() {
    let [before, restored] = [1, 2].map(|incarnation| node_of(cluster_name(10, incarnation)));
    let client = client(&[&before, &restored]);
    before.reply::<AcquireRequest>(&[Refuse(Reason::NoLeader), Serve]);
    restored.reply::<AcquireRequest>(&[Refuse(Reason::NoLeader), Serve]);
    acquire(&client).await.unwrap();
    let calls = [&before, &restored].map(FakeNode::count::<AcquireRequest>);
    assert_eq!(calls, [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn a_list_does_not_continue_in_a_restored_cluster() {
    for (incarnation, outcome) in [(1, Ok(3)), (2, Err(WRONG_CLUSTER))] {
        let nodes = [1, incarnation].map(|incarnation| node_of(cluster_name(10, incarnation)));
        for node in &nodes {
            node.script().grants = vec![session_grant("s", 1); 3];
        }
        nodes[0].reply::<GetSessionRequest>(&[Serve, Refuse(Reason::NoLeader)]);
        let client = client(&[&nodes[0], &nodes[1]]);
        let listed = client.list_all(GetSessionRequest::default()).await;
        let listed = listed.map_err(|error| error.kind());
        assert_eq!(listed.map(|state| state.grants.len()), outcome);
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_never_names_its_cluster_gets_no_call_and_the_error_names_the_upgrade_step() {
    let node = FakeNode::start();
    node.script().cluster = None;
    let error = acquire(&client(&[&node])).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Protocol(Code::Unimplemented));
    assert!(!error.outcome_unknown());
    let message = error.to_string();
    assert!(message.starts_with(node.endpoint.authority()), "{message}");
    assert!(message.ends_with("in the changelog of 0.3.0)"), "{message}");
    assert_eq!(node.count::<AcquireRequest>(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_proxy_that_wants_a_token_for_the_health_check_gets_the_calls() {
    let node = FakeNode::start();
    node.script().cluster = None;
    node.script().health_code = Some(Code::Unauthenticated);
    acquire(&client(&[&node])).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_node_that_cannot_name_its_cluster_yet_is_called_and_asked_again() {
    let node = FakeNode::start();
    node.script().cluster = None;
    node.script().health_code = Some(Code::Unavailable);
    let other = node_of(cluster_name(11, 1));
    let client = client(&[&node, &other]);
    client.status().await.unwrap();
    node.script().cluster = Some(cluster_name(10, 1));
    node.reply::<AcquireRequest>(&[Refuse(Reason::NoLeader), Serve]);
    acquire(&client).await.unwrap();
    assert_eq!(other.count::<AcquireRequest>(), 0);
    assert_eq!(node.script().health_checks.len(), 2);
    assert_eq!(node.script().connects, 1);
}
