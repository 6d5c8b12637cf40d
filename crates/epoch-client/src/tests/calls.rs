//! Single calls: leader following, retries and deadlines.

use tokio::net::TcpSocket;
use tonic::Code;

use super::fake_node::{STREAMS_MAX, WatchStep};
use super::*;

fn request() -> AcquireRequest {
    AcquireRequest {
        scope: "s".to_owned(),
        request_id: 9,
        ..AcquireRequest::default()
    }
}

#[tokio::test(start_paused = true)]
async fn the_leader_named_in_an_answer_or_a_refusal_gets_the_next_attempt() {
    for (reply, at_leader) in [(Serve, 2), (Refuse(Reason::NoLeader), 3)] {
        let [follower, other, leader] = nodes();
        follower.script().leader = Some(leader.endpoint.clone());
        follower.reply::<AcquireRequest>(&[reply]);
        let client = client(&[&follower, &other, &leader]);
        for _ in 0..3 {
            client.acquire(request()).await.unwrap();
            client.find_leader().await;
        }
        let counts = [follower, other, leader].map(|node| node.count::<AcquireRequest>());
        assert_eq!(counts, [1, 0, at_leader], "{reply:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_lost_answer_the_next_node_gets_the_same_request_and_a_refusal_proves_nothing() {
    let [first, second] = nodes();
    first.reply::<AcquireRequest>(&[Silence]);
    second.reply::<AcquireRequest>(&[Serve, Refuse(Reason::ScopeHeld)]);
    client(&[&first, &second]).acquire(request()).await.unwrap();
    assert_eq!(first.requests::<AcquireRequest>(), [request()]);
    assert_eq!(second.requests::<AcquireRequest>(), [request()]);

    let refused = client(&[&first, &second]).acquire(request()).await;
    let error = refused.unwrap_err();
    assert_eq!(error.reason(), Some(Reason::ScopeHeld));
    assert!(error.outcome_unknown());
}

#[tokio::test(start_paused = true)]
async fn a_cluster_that_is_slower_than_the_attempt_time_out_still_serves() {
    let [first, second] = nodes();
    for node in [&first, &second] {
        node.reply::<AcquireRequest>(&[Late(5_000)]);
        node.reply::<v1::RevokeRequest>(&[Late(5_000)]);
    }
    let client = client(&[&first, &second]);
    client.acquire(request()).await.unwrap();
    client.revoke(v1::RevokeRequest::default()).await.unwrap();
    let revokes = [first, second].map(|node| node.count::<v1::RevokeRequest>());
    assert_eq!(revokes.iter().sum::<usize>(), 1, "it cannot be repeated");
}

#[tokio::test(start_paused = true)]
async fn a_late_refusal_counts_only_if_the_retry_is_not_granted() {
    for (retry, refusal) in [
        (Late(1_200), None),
        (
            RefuseLate(Reason::ScopeHeld, 2_400),
            Some(Reason::ScopeHeld),
        ),
        (Silence, Some(Reason::ScopeHeld)),
    ] {
        let [first, second] = nodes();
        first.reply::<AcquireRequest>(&[RefuseLate(Reason::ScopeHeld, 2_400)]);
        second.reply::<AcquireRequest>(&[retry]);
        let error = client(&[&first, &second]).acquire(request()).await.err();
        let kind = error.map(|error| error.kind());
        assert_eq!(kind, refusal.map(ErrorKind::Refused), "{retry:?}");
        let counts = [first, second].map(|node| node.count::<AcquireRequest>());
        assert_eq!(counts, [1, 1], "{retry:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_leaves_a_silent_leader_once_another_node_names_a_new_one() {
    let [old, follower, new] = nodes();
    old.script().leader = Some(old.endpoint.clone());
    follower.script().leader = Some(old.endpoint.clone());
    old.reply::<AcquireRequest>(&[Serve, Silence]);
    // With this time-out, one try would last as long as the whole call.
    let options = Options {
        attempt_timeout: DEADLINE_DEFAULT,
        ..SuspendableClock::default().options()
    };
    let client = client_with(&[&old, &follower, &new], options);
    client.acquire(request()).await.unwrap();
    let election = async {
        sleep(SECOND * 2).await;
        assert_eq!(
            old.count::<AcquireRequest>(),
            2,
            "a slow leader is no reason"
        );
        follower.script().leader = Some(new.endpoint.clone());
    };
    tokio::join!(client.acquire(request()), election).0.unwrap();
    assert_eq!(new.requests::<AcquireRequest>(), [request()]);
    assert_eq!(follower.count::<AcquireRequest>(), 0);
}

#[tokio::test(start_paused = true)]
async fn transient_refusals_and_a_proxys_errors_are_retried_with_the_same_request() {
    let reasons = [Reason::NoLeader, Reason::NoQuorum, Reason::Overloaded];
    let limits = [Code::ResourceExhausted, Code::Aborted, Code::Unavailable];
    let resets = [Code::Internal, Code::Unknown, Code::Cancelled];
    let failures = [reasons.map(Refuse), limits.map(Proxy), resets.map(Proxy)].concat();
    let node = FakeNode::start();
    node.reply::<AcquireRequest>(&[&failures[..], &[Serve]].concat());
    client(&[&node]).acquire(request()).await.unwrap();
    assert_eq!(node.requests::<AcquireRequest>(), vec![request(); 10]);
}

#[tokio::test(start_paused = true)]
async fn a_definite_refusal_is_not_retried() {
    for reason in [
        Reason::ScopeHeld,
        Reason::EpochSuperseded,
        Reason::InvalidArgument,
    ] {
        let node = FakeNode::start();
        node.reply::<AcquireRequest>(&[Refuse(reason), Serve]);
        let error = client(&[&node]).acquire(request()).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Refused(reason));
        assert!(!error.outcome_unknown());
    }
}

#[tokio::test(start_paused = true)]
async fn a_revoke_without_an_epoch_is_not_retried_once_it_may_have_taken_effect() {
    let node = FakeNode::start();
    node.reply::<v1::RevokeRequest>(&[Refuse(Reason::NoQuorum), Serve]);
    let revoked = client(&[&node]).revoke(v1::RevokeRequest::default()).await;
    let error = revoked.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Refused(Reason::NoQuorum));
    assert!(error.outcome_unknown());
}

#[tokio::test(start_paused = true)]
async fn a_request_above_the_nodes_size_limit_is_too_large() {
    let mut large = request();
    large.metadata = "x".repeat(5 << 20);
    let refused = client(&[&FakeNode::start()]).acquire(large).await;
    assert_eq!(kind(refused), ErrorKind::Refused(Reason::TooLarge));
}

#[tokio::test(start_paused = true)]
async fn the_deadline_ends_a_call_even_in_the_middle_of_an_attempt() {
    let node = FakeNode::start();
    node.reply::<AcquireRequest>(&[Late(30_000)]);
    let options = Options {
        attempt_timeout: SECOND * 60,
        ..Options::default()
    };
    let error = client_with(&[&node], options)
        .acquire(request())
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable(None));
    assert!(error.outcome_unknown());
    assert!(error.next_step().contains("outcome is unknown"));
}

#[tokio::test(start_paused = true)]
async fn an_attempt_that_ends_while_it_connects_leaves_no_unknown_outcome_and_hides_no_cause() {
    let node = FakeNode::start();
    node.script().down = true;
    let options = Options {
        attempt_timeout: DEADLINE_DEFAULT,
        ..Options::default()
    };
    let client = client_with(&[&node], options);
    let last_try_hangs = async {
        sleep(SECOND).await;
        node.script().drops_packets = true;
    };
    let (acquired, ()) = tokio::join!(client.acquire(request()), last_try_hangs);
    let error = acquired.unwrap_err();
    assert!(!error.outcome_unknown(), "{error}");
    assert!(error.to_string().contains("connection refused"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_revoke_without_an_epoch_goes_on_to_the_next_node_if_it_was_not_sent() {
    let [unreachable, node] = nodes();
    unreachable.script().drops_packets = true;
    node.reply::<v1::RevokeRequest>(&[Refuse(Reason::NotFound)]);
    let client = client(&[&unreachable, &node]);
    let error = client.revoke(v1::RevokeRequest::default()).await;
    let error = error.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Refused(Reason::NotFound));
    assert!(!error.outcome_unknown());
}

#[tokio::test]
async fn a_closed_port_is_skipped_and_leaves_no_unknown_outcome() {
    // Bind the port without listening, so that connections are refused and no other test gets it.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let closed: Endpoint = socket.local_addr().unwrap().to_string().parse().unwrap();
    let options = Options {
        deadline: Duration::from_millis(300),
        ..Options::default()
    };
    let client = Client::connect([closed.clone()], options).unwrap();
    let error = client.acquire(request()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable(None));
    assert!(!error.outcome_unknown(), "{error}");

    let node = FakeNode::start_on_tcp().await;
    let client = Client::connect([closed, node.endpoint], Options::default()).unwrap();
    client.acquire(request()).await.unwrap();
}

#[tokio::test]
async fn the_longest_durations_overflow_nothing() {
    let node = FakeNode::start_on_tcp().await;
    node.script().watches = vec![vec![WatchStep::Events(&[], "7.0")]];
    let options = Options {
        deadline: Duration::MAX,
        attempt_timeout: Duration::MAX,
        ping_interval: Duration::MAX,
        ping_timeout: Duration::MAX,
        ..Options::default()
    };
    let client = Client::connect([node.endpoint], options).unwrap();
    client.acquire(request()).await.unwrap();
    client.watch(Watched::All, None).await.unwrap();
    open(&client).await.close().await.unwrap();
    client.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn single_keepalives_leave_no_stream_open() {
    let node = FakeNode::start();
    let client = client(&[&node]);
    for _ in 0..=STREAMS_MAX {
        client.keepalive(KeepAliveRequest::default()).await.unwrap();
    }
    assert_eq!(node.script().connects, 1);
}

#[tokio::test(start_paused = true)]
async fn behind_a_proxy_that_refuses_batches_each_concurrent_call_is_sent_once_and_without_a_pause()
{
    let [node] = nodes();
    let client = client(&[&node]);
    let begun = Instant::now();
    let calls = (0..50).map(|_| {
        let client = client.clone();
        async move { client.acquire(request()).await.unwrap() }
    });
    calls.collect::<JoinSet<_>>().join_all().await;
    assert_eq!(node.count::<AcquireRequest>(), 50);
    assert_eq!(begun.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_silent_stream_costs_an_acquire_one_attempt_and_not_its_wait() {
    let [node] = nodes();
    node.script().swallows_batches = true;
    let client = client(&[&node]);
    let begun = Instant::now();
    for _ in 0..4 {
        let wait = Duration::from_secs(30).try_into().ok();
        client
            .acquire(AcquireRequest { wait, ..request() })
            .await
            .unwrap();
    }
    assert_eq!(
        begun.elapsed().as_secs(),
        Options::default().attempt_timeout.as_secs()
    );
}
