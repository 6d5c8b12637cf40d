//! Opening, resuming and closing sessions, and shutting a client down.

use super::*;

const DAY: Duration = Duration::from_secs(86_400);
const CLOSED: ErrorKind = ErrorKind::SessionLost(Loss::Closed);

#[tokio::test(start_paused = true)]
async fn an_open_names_the_holders_key_only_if_there_is_one() {
    let node = FakeNode::start();
    let key = "kPrK_qmxVWaYVA9wwBF6Iuo3vVzz7TxHCTwXBygrS4k";
    let client = client(&[&node]);
    let plain = OpenOptions::new(TTL);
    for options in [plain.clone(), plain.with_holder_key(key.parse().unwrap())] {
        client.open_session_with(&holder(), options).await.unwrap();
    }
    let keys = node.each(|request: OpenRequest| request.holder_key);
    assert_eq!(keys, [None, Some(key.to_owned())]);
}

#[tokio::test(start_paused = true)]
async fn a_resumed_session_uses_its_open_id_and_fresh_request_ids_and_is_left_open() {
    let node = FakeNode::start();
    let client = client(&[&node]);
    let holder = holder();
    let open_id = "2f1c0a52-6a39-4b0e-9f56-0f4c7c1e8a11".parse().unwrap();
    for _process in 0..2 {
        let resuming = client.resume_session(open_id, &holder, OpenOptions::new(TTL));
        resuming.await.unwrap().acquire(&scope("s")).await.unwrap();
        settle().await;
    }
    let open_ids = node.each(|request: OpenRequest| request.open_id.unwrap());
    assert_eq!(open_ids, [open_id.to_string(), open_id.to_string()]);
    // An earlier process may have used any id from 1 up.
    let ids = node.each(|request: AcquireRequest| request.request_id);
    assert!(ids[0] > 1_000_000_000_000_000 && ids[0] < ids[1], "{ids:?}");
    assert_eq!(node.count::<ReleaseRequest>(), 2);
    assert_eq!(node.count::<CloseRequest>(), 0);
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_or_timed_out_open_is_undone_and_a_refused_one_is_not() {
    for (reply, patience, closes) in [
        (Silence, SECOND, 1),
        (Silence, DAY, 1),
        (Refuse(Reason::SessionLimit), DAY, 0),
    ] {
        let node = FakeNode::start();
        node.reply::<OpenRequest>(&[reply]);
        let opened = timeout(patience, client(&[&node]).open_session(&holder(), DAY)).await;
        assert!(!matches!(opened, Ok(Ok(_))));
        node.reply::<OpenRequest>(&[Serve]);
        settle().await;
        assert_eq!(node.count::<CloseRequest>(), closes);
        let opens = node.requests::<OpenRequest>();
        assert!(opens.iter().all(|open| *open == opens[0]));
    }
}

#[tokio::test(start_paused = true)]
async fn dropping_the_last_handle_closes_the_session() {
    let (node, session, grant) = node_and_grant().await;
    drop(session);
    settle().await;
    assert!(!grant.is_lost());
    drop(grant);
    node.received::<CloseRequest>(1).await;
}

#[tokio::test(start_paused = true)]
async fn a_close_loses_the_grants_at_once_and_the_drop_repeats_it_only_if_it_did_not_succeed() {
    for (reply, closes) in [(Serve, 1), (Silence, 2), (Refuse(Reason::Internal), 2)] {
        let (node, session, grant) = node_and_grant().await;
        node.reply::<CloseRequest>(&[reply, Serve]);
        let closed = timeout(SECOND, session.close()).await;
        assert_eq!(matches!(closed, Ok(Ok(true))), closes == 1);
        assert_eq!(grant.loss(), Some(GrantLoss::Session(Loss::Closed)));
        drop(session);
        drop(grant);
        settle().await;
        assert_eq!(node.count::<CloseRequest>(), closes, "{reply:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_closes_every_session_once_and_later_calls_in_them_fail() {
    let node = FakeNode::start();
    node.reply::<CloseRequest>(&[Late(1_500)]);
    let client = client(&[&node]);
    let sessions = open_many(&client, 200, TTL).await;
    let grant = sessions[0].acquire(&scope("s")).await.unwrap();
    client.shutdown().await.unwrap();
    for session in &sessions {
        assert_eq!(kind(session.acquire(&scope("s")).await), CLOSED);
    }
    assert_eq!(kind(grant.certify().await), CLOSED);
    assert_eq!(kind(grant.release().await), CLOSED);

    let keepalives = node.count::<KeepAliveRequest>();
    drop(grant);
    drop(sessions);
    settle().await;
    assert_eq!(node.count::<KeepAliveRequest>(), keepalives);
    assert_eq!(node.count::<CloseRequest>(), 200);
}

#[tokio::test(start_paused = true)]
async fn an_unanswered_shutdown_loses_all_sessions_at_once_and_ends_within_one_deadline() {
    let node = FakeNode::start();
    node.reply::<CloseRequest>(&[Silence]);
    let client = client(&[&node]);
    // Open more sessions than are closed concurrently.
    let sessions = open_many(&client, 200, DAY).await;
    // Allow one more millisecond, which is the resolution of tokio's timers.
    let deadline = DEADLINE_DEFAULT + Duration::from_millis(1);
    let shutdown = tokio::spawn(async move { timeout(deadline, client.shutdown()).await });
    node.received::<CloseRequest>(1).await;
    let closed = Some(Loss::Closed);
    assert!(sessions.iter().all(|session| session.loss() == closed));
    let error = shutdown.await.unwrap().unwrap().unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::Unavailable(_)), "{error}");
    assert!(error.outcome_unknown());
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_tries_every_session_and_returns_the_first_failure() {
    let node = FakeNode::start();
    node.reply::<CloseRequest>(&[Refuse(Reason::Internal), Serve]);
    let client = client(&[&node]);
    let _sessions = open_many(&client, 2, TTL).await;
    assert_eq!(
        kind(client.shutdown().await),
        ErrorKind::Refused(Reason::Internal)
    );
    assert_eq!(node.count::<CloseRequest>(), 2);
}

#[tokio::test(start_paused = true)]
async fn after_a_shutdown_no_session_opens_not_even_one_in_flight_but_other_calls_work() {
    let node = FakeNode::start();
    node.reply::<OpenRequest>(&[Late(500)]);
    let client = client(&[&node]);
    let clone = client.clone();
    let in_flight = tokio::spawn(async move { clone.open_session(&holder(), TTL).await });
    node.received::<OpenRequest>(1).await;
    client.shutdown().await.unwrap();
    for opened in [
        in_flight.await.unwrap(),
        client.open_session(&holder(), TTL).await,
    ] {
        let error = opened.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Usage);
        assert!(error.to_string().contains("shut down"), "{error}");
    }
    node.received::<CloseRequest>(1).await;
    assert_eq!(node.count::<OpenRequest>(), 1);
    client.status().await.unwrap();
    client.shutdown().await.unwrap();
}
