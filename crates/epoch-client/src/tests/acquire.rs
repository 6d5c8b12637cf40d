//! Acquires: their options, request ids and waits.

use epoch_proto::duration;

use super::fake_node::STREAMS_MAX;
use super::*;
use crate::v1::{AcquireManyRequest, CancelWaitRequest};

const WAIT: Duration = Duration::from_secs(60);

fn request_ids(node: &FakeNode) -> Vec<u64> {
    node.each(|request: AcquireRequest| request.request_id)
}

#[tokio::test(start_paused = true)]
async fn every_option_of_an_acquire_is_sent() {
    let (node, session) = node_and_session().await;
    let acquire = session
        .request(&scope("s"))
        .lock_delay(Duration::from_millis(1_500))
        .metadata("job 7")
        .audience(&["db".to_owned()])
        .signatures(2)
        .seen("highest");
    acquire.reissue().send().await.unwrap();
    let sent = AcquireRequest {
        scope: "s".to_owned(),
        session_id: session.id().to_string(),
        request_id: 1,
        audience: vec!["db".to_owned()],
        wait: None,
        reissue: true,
        lock_delay: Some(duration::from_ms(1_500)),
        metadata: "job 7".to_owned(),
        signatures: 2,
        seen: Some("highest".to_owned()),
        any_of: None,
    };
    assert_eq!(node.requests::<AcquireRequest>(), [sent]);
}

#[tokio::test(start_paused = true)]
async fn every_option_of_an_acquire_of_many_is_sent_and_applies_to_later_certificates() {
    let (node, session) = node_and_session().await;
    let audience = ["db".to_owned()];
    let request = session
        .request_many(&["a", "b"].map(scope))
        .lock_delay(Duration::from_millis(1_500))
        .metadata("job 7")
        .signatures(3)
        .audience(&audience);
    let grants = request.send().await.unwrap();
    let sent = AcquireManyRequest {
        scopes: vec!["a".to_owned(), "b".to_owned()],
        session_id: session.id().to_string(),
        request_id: 1,
        audience: audience.to_vec(),
        lock_delay: Some(duration::from_ms(1_500)),
        metadata: "job 7".to_owned(),
        signatures: 3,
    };
    assert_eq!(node.requests::<AcquireManyRequest>(), [sent]);
    grants[0].set_signatures(2);
    for grant in &grants {
        grant.certify().await.unwrap();
    }
    let certified = node.each(|request: CertifyRequest| (request.audience, request.signatures));
    assert_eq!(certified, [(audience.to_vec(), 2), (audience.to_vec(), 3)]);
}

#[tokio::test(start_paused = true)]
async fn request_ids_count_from_one_and_an_unknown_outcome_keeps_its_id() {
    let (node, session) = node_and_session().await;
    node.reply::<AcquireRequest>(&[Serve, Refuse(Reason::Internal), Serve]);
    for name in ["a", "b", "c", "b", "b"] {
        let acquired = session.acquire(&scope(name)).await;
        assert!(acquired.err().is_none_or(|error| error.outcome_unknown()));
    }
    assert_eq!(request_ids(&node), [1, 2, 3, 2, 4]);
}

#[tokio::test(start_paused = true)]
async fn two_concurrent_acquires_of_unknown_outcome_both_keep_their_ids() {
    let (node, session) = node_and_session().await;
    let unknown = Refuse(Reason::Internal);
    let scope = scope("s");
    node.reply::<AcquireRequest>(&[unknown, unknown, Serve]);
    let (one, other) = tokio::join!(session.acquire(&scope), session.acquire(&scope));
    assert!(one.unwrap_err().outcome_unknown() && other.unwrap_err().outcome_unknown());
    for _ in 0..2 {
        session.acquire(&scope).await.unwrap();
    }
    assert_eq!(request_ids(&node)[2..], [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn an_acquire_of_many_uses_one_id_for_each_scope_and_its_retry_the_same_ones() {
    let (node, session) = node_and_session().await;
    node.reply::<AcquireManyRequest>(&[Refuse(Reason::Internal), Serve]);
    let scopes = ["a", "b", "c"].map(scope);
    let error = session.acquire_many(&scopes).await.unwrap_err();
    assert!(error.outcome_unknown());
    session.acquire(&scope("d")).await.unwrap();
    let grants = session.acquire_many(&scopes).await.unwrap();
    session.acquire_many(&scopes).await.unwrap();
    let epochs: Vec<_> = grants.iter().map(|grant| grant.epoch().get()).collect();
    assert_eq!(epochs, [42, 43, 44]);
    assert!(grants.iter().map(Grant::scope).eq(&scopes));
    let ids = node.each(|request: AcquireManyRequest| request.request_id);
    assert_eq!((ids, request_ids(&node)), (vec![1, 1, 5], vec![4]));
}

#[tokio::test(start_paused = true)]
async fn a_dropped_acquire_without_a_wait_keeps_its_id_for_the_next() {
    let (node, session) = node_and_session().await;
    node.reply::<AcquireRequest>(&[Silence, Serve]);
    timeout(SECOND, session.acquire(&scope("s")))
        .await
        .unwrap_err();
    session.acquire(&scope("s")).await.unwrap();
    assert_eq!(request_ids(&node), [1, 1]);
    assert_eq!(node.count::<CancelWaitRequest>(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_dropped_wait_is_cancelled_releases_what_it_was_granted_and_retires_its_id() {
    for granted in [None, Some(77)] {
        let (node, session) = node_and_session().await;
        node.reply::<AcquireRequest>(&[Silence, Serve]);
        node.script().cancelled_epoch = granted;
        let acquire = session.request(&scope("s")).wait(WAIT);
        timeout(SECOND, acquire.clone().send()).await.unwrap_err();
        settle().await;
        let cancel = CancelWaitRequest {
            scope: "s".to_owned(),
            session_id: session.id().to_string(),
            request_id: 1,
        };
        assert_eq!(node.requests::<CancelWaitRequest>(), [cancel]);
        let released = node.each(|request: ReleaseRequest| request.epoch);
        assert_eq!(released, granted.as_slice());
        acquire.send().await.unwrap();
        assert_eq!(request_ids(&node), [1, 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn retries_of_a_wait_keep_its_id_and_send_the_remaining_time_until_it_expires() {
    let (node, session) = node_and_session().await;
    let [first, second, last] =
        [Reason::NoLeader, Reason::NoQuorum, Reason::WaitExpired].map(Refuse);
    node.reply::<AcquireRequest>(&[first, second, last, Serve]);
    let acquire = session.request(&scope("s")).wait(WAIT);
    let error = acquire.clone().send().await.unwrap_err();
    assert_eq!(error.reason(), Some(Reason::WaitExpired));
    let waits = node.each(|request: AcquireRequest| duration::to_ms(&request.wait.unwrap()));
    assert_eq!(waits[0], Some(60_000));
    assert!(
        waits.is_sorted_by(|before, after| before > after),
        "{waits:?}"
    );
    acquire.send().await.unwrap();
    assert_eq!(request_ids(&node), [1, 1, 1, 2]);
}

#[tokio::test(start_paused = true)]
async fn a_wait_outlasts_the_attempt_timeout_and_the_deadline_but_not_forever() {
    let (node, session) = node_and_session().await;
    node.reply::<AcquireRequest>(&[Late(29_000), Silence]);
    let acquire = session.request(&scope("s")).wait(WAIT / 2);
    acquire.clone().send().await.unwrap();
    for acquire in [acquire.clone(), acquire.wait(WAIT * 10)] {
        let error = acquire.send().await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable(None));
        assert!(error.outcome_unknown());
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_wait_repeats_its_call_before_a_proxy_ends_it_and_that_is_no_failure() {
    let [node, other] = nodes();
    let session = open(&client(&[&node, &other])).await;
    node.reply::<AcquireRequest>(&[Silence, Silence, Refuse(Reason::WaitExpired)]);
    let acquire = session.request(&scope("s")).wait(SECOND * 100);
    let error = acquire.send().await.unwrap_err();
    assert_eq!(error.reason(), Some(Reason::WaitExpired));
    assert!(!error.outcome_unknown());
    let waits = node.each(|request: AcquireRequest| request.wait.unwrap().seconds);
    assert_eq!((waits, request_ids(&node)), (vec![100, 60, 20], vec![1; 3]));
}

#[tokio::test(start_paused = true)]
async fn many_waits_block_no_other_call() {
    const WAITS: usize = 3 * STREAMS_MAX as usize;
    let (node, session) = node_and_session().await;
    node.reply::<AcquireRequest>(&[Silence]);
    let wait = |_| session.request(&scope("s")).wait(WAIT).send();
    let mut waits: JoinSet<_> = (0..WAITS).map(wait).collect();
    settle().await;
    assert_eq!(node.count::<AcquireRequest>(), WAITS);
    session.grants().await.unwrap();
    assert!(waits.try_join_next().is_none());
}

#[tokio::test(start_paused = true)]
async fn a_wait_is_repeated_if_its_token_may_have_expired_on_the_way() {
    let (node, session) = node_and_session().await;
    let denied = Reason::Unauthenticated;
    node.reply::<AcquireRequest>(&[RefuseLate(denied, 20_000), Serve, Refuse(denied)]);
    let acquire = session.request(&scope("s")).wait(WAIT);
    acquire.clone().send().await.unwrap();
    assert_eq!(acquire.send().await.unwrap_err().reason(), Some(denied));
    assert_eq!(request_ids(&node), [1, 1, 2]);
}
