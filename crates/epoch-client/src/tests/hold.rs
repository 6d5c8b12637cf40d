//! Opening a session and acquiring a scope in one call.

use super::*;

fn hold(node: &FakeNode) -> Acquire<Scope, NewSession> {
    client(&[node]).hold(&scope("s"), &holder(), OpenOptions::new(TTL))
}

fn granting_node() -> FakeNode {
    let node = FakeNode::start();
    node.script().grants_at_open = true;
    node
}

#[tokio::test(start_paused = true)]
async fn a_short_job_makes_one_call_for_its_grant_and_one_to_give_it_back() {
    let node = granting_node();
    let grant = hold(&node).send().await.unwrap();
    assert_eq!(grant.epoch().get(), 42);
    drop(grant);
    settle().await;
    assert_eq!(node.count::<OpenRequest>(), 1);
    assert_eq!(node.count::<CloseRequest>(), 1);
    assert_eq!(node.count::<AcquireRequest>(), 0);
    assert_eq!(node.count::<ReleaseRequest>(), 0);
    assert_eq!(node.count::<KeepAliveRequest>(), 0);
}

#[tokio::test(start_paused = true)]
async fn an_open_without_a_grant_is_followed_by_an_acquire_with_its_id_and_terms() {
    let node = FakeNode::start();
    let acquire = hold(&node).metadata("m").lock_delay(SECOND).wait(SECOND);
    let grant = acquire.send().await.unwrap();
    grant.session().acquire(&scope("next")).await.unwrap();
    let first = node.requests::<OpenRequest>().remove(0).acquire.unwrap();
    let [then, next] = node.requests::<AcquireRequest>().try_into().unwrap();
    assert_eq!(
        (then.request_id, then.metadata, then.lock_delay),
        (first.request_id, first.metadata, first.lock_delay)
    );
    assert!(then.wait.is_some());
    assert!(next.request_id > first.request_id);
}

#[tokio::test(start_paused = true)]
async fn the_id_of_a_grant_from_the_open_is_not_used_again() {
    let node = granting_node();
    let grant = hold(&node).send().await.unwrap();
    grant.session().acquire(&scope("next")).await.unwrap();
    let first = node.requests::<OpenRequest>().remove(0).acquire.unwrap();
    assert!(node.requests::<AcquireRequest>()[0].request_id > first.request_id);
}

#[tokio::test(start_paused = true)]
async fn a_retry_and_the_undo_of_a_dropped_call_repeat_it_exactly() {
    let node = granting_node();
    node.reply::<OpenRequest>(&[Refuse(Reason::NoQuorum), Silence, Serve]);
    tokio::select! {
        granted = hold(&node).send() => panic!("{granted:?}"),
        _ = node.received::<OpenRequest>(2) => {}
    }
    node.received::<CloseRequest>(1).await;
    let opens = node.requests::<OpenRequest>();
    assert_eq!(opens, vec![opens[0].clone(); 3]);
    assert!(opens[0].acquire.as_ref().unwrap().first_sent_ms > 0);
}

#[tokio::test(start_paused = true)]
async fn a_grant_that_ends_before_the_first_keepalive_is_lost_with_that_keepalive() {
    let node = granting_node();
    node.script().compares = true;
    let grant = hold(&node).send().await.unwrap();
    grant.lost().await;
    assert_eq!(grant.loss(), Some(GrantLoss::Superseded));
    assert_eq!(node.count::<KeepAliveRequest>(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_grant_that_arrives_after_its_ttl_is_given_back() {
    let node = granting_node();
    node.reply::<OpenRequest>(&[Late(1_500)]);
    let acquire = client(&[&node]).hold(&scope("s"), &holder(), OpenOptions::new(SECOND));
    assert_eq!(
        kind(acquire.send().await),
        ErrorKind::SessionLost(Loss::Lapsed)
    );
    assert_eq!(node.count::<CloseRequest>(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_waits_for_the_undo_of_a_call_without_an_answer() {
    let node = granting_node();
    node.reply::<OpenRequest>(&[Silence]);
    let client = client(&[&node]);
    let acquire = client.hold(&scope("s"), &holder(), OpenOptions::new(TTL));
    assert!(acquire.send().await.unwrap_err().outcome_unknown());
    node.reply::<OpenRequest>(&[Late(500)]);
    client.shutdown().await.unwrap();
    assert_eq!(node.count::<CloseRequest>(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_reports_that_a_dropped_grant_was_not_given_back() {
    let node = granting_node();
    node.reply::<CloseRequest>(&[Refuse(Reason::Internal)]);
    let client = client(&[&node]);
    let acquire = client.hold(&scope("s"), &holder(), OpenOptions::new(TTL));
    drop(acquire.send().await.unwrap());
    let refused = ErrorKind::Refused(Reason::Internal);
    assert_eq!(kind(client.finish_closes().await), refused);
    sleep(TTL / 2).await;
    assert_eq!(kind(client.shutdown().await), refused);
    sleep(TTL / 2).await;
    client.finish_closes().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_close_of_a_late_grant_can_be_awaited_after_its_call_is_dropped() {
    let node = granting_node();
    node.reply::<OpenRequest>(&[Late(1_500)]);
    node.reply::<CloseRequest>(&[Silence, Serve]);
    let client = client(&[&node]);
    let acquire = client.hold(&scope("s"), &holder(), OpenOptions::new(SECOND));
    tokio::select! {
        granted = acquire.send() => panic!("{granted:?}"),
        _ = node.received::<CloseRequest>(1) => {}
    }
    client.finish_closes().await.unwrap();
    assert_eq!(node.count::<CloseRequest>(), 2);
}

#[tokio::test(start_paused = true)]
async fn several_scopes_share_one_session_which_a_refusal_closes() {
    let node = FakeNode::start();
    node.reply::<v1::AcquireManyRequest>(&[Refuse(Reason::ScopeHeld), Serve]);
    node.script().detail = Some(("holder", "rival"));
    let scopes = ["b", "a"].map(scope);
    let acquire = client(&[&node]).hold_many(&scopes, &holder(), OpenOptions::new(TTL));
    let error = acquire.clone().send().await.unwrap_err();
    assert_eq!(error.holder().map(Holder::as_str), Some("rival"));
    node.received::<CloseRequest>(1).await;
    let grants = acquire.send().await.unwrap();
    assert!(grants.iter().map(Grant::scope).eq(&scopes));
    assert_eq!(node.count::<OpenRequest>(), 2);
}
