//! Listing a session's grants, and reconciling them when a keepalive's digest differs.

use tokio::sync::Semaphore;

use super::*;

/// Acquires a grant that the node lists as the session's.
async fn acquire(node: &FakeNode, session: &Session, name: &str, epoch: u64) -> Grant {
    node.script().epoch = epoch;
    node.script().grants.push(session_grant(name, epoch));
    session.acquire(&scope(name)).await.unwrap()
}

/// Ends a grant on the node only.
fn end(node: &FakeNode, name: &str) {
    node.script().grants.retain(|grant| grant.scope != name);
}

/// Starts a node that compares digests, and opens a session that holds the scopes a, b and c.
async fn held() -> (FakeNode, Session, [Grant; 3]) {
    let (node, session) = node_and_session().await;
    node.script().compares = true;
    let grants = [
        acquire(&node, &session, "a", 42).await,
        acquire(&node, &session, "b", 43).await,
        acquire(&node, &session, "c", 44).await,
    ];
    (node, session, grants)
}

fn pages(node: &FakeNode) -> usize {
    node.count::<GetSessionRequest>()
}

/// Waits until the node has read the next listing, and holds the answer back until the gate opens.
async fn pause_listing(node: &FakeNode) -> Arc<Semaphore> {
    let gate = Arc::new(Semaphore::new(0));
    node.script().listing_gate = Some(Arc::clone(&gate));
    node.received::<GetSessionRequest>(pages(node) + 1).await;
    node.script().listing_gate = None;
    gate
}

#[tokio::test(start_paused = true)]
async fn grants_and_then_waits_are_listed_over_pages() {
    let (node, session, _grants) = held().await;
    assert!(session.waits().await.unwrap().is_empty());
    let wait = |(request_id, ahead)| v1::SessionWait {
        scope: format!("w{request_id}"),
        request_id,
        ahead,
        any_of: None,
    };
    node.script().waits = [(7, 2), (8, 1), (9, 0)].map(wait).to_vec();
    node.script().grants[2].request_id = 2;
    node.script().grants[2].metadata = "text".to_owned();
    let before = pages(&node);
    let waits = session.waits().await.unwrap();
    let waits = waits
        .iter()
        .map(|wait| (wait.scope.as_str(), wait.request_id.get(), wait.ahead));
    assert!(waits.eq([("w7", 7, 2), ("w8", 8, 1), ("w9", 9, 0)]));
    assert_eq!(pages(&node), before + 3);

    let grants = session.grants().await.unwrap();
    assert_eq!(pages(&node), before + 5, "it stops at the first wait");
    assert!(grants.iter().map(|grant| grant.epoch.get()).eq(42..=44));
    assert_eq!(grants[0].request_id, None, "it was transferred");
    assert_eq!(grants[2].request_id.unwrap().get(), 2);
    assert_eq!(grants[2].metadata, "text");
}

#[tokio::test(start_paused = true)]
async fn while_the_digests_match_nothing_is_listed() {
    let (node, session, grants) = held().await;
    settle().await;
    grants[1].release().await.unwrap();
    end(&node, "b");
    settle().await;
    assert_eq!(pages(&node), 0);
    assert_eq!(session.loss(), None);
}

#[tokio::test(start_paused = true)]
async fn exactly_the_grants_that_are_gone_are_lost() {
    let (node, session, [a, b, c]) = held().await;
    end(&node, "b");
    b.lost().await;
    assert_eq!(b.loss(), Some(GrantLoss::Superseded));
    settle().await;
    assert_eq!((a.loss(), c.loss()), (None, None));
    assert_eq!(session.loss(), None);
    // The client has read one page of two rows. After that the digests match.
    assert_eq!(pages(&node), 1);
    drop(b);
    settle().await;
    assert_eq!(node.count::<ReleaseRequest>(), 0, "it has ended already");
}

#[tokio::test(start_paused = true)]
async fn a_grant_at_another_epoch_is_lost_and_the_listed_one_is_unclaimed() {
    let (node, session, [a, b, c]) = held().await;
    end(&node, "b");
    node.script().grants.push(session_grant("b", 77));
    b.lost().await;
    assert_eq!(b.loss(), Some(GrantLoss::Superseded));
    assert_eq!((a.loss(), c.loss()), (None, None));
    let unclaimed = session.unclaimed();
    assert_eq!(unclaimed.len(), 1);
    assert_eq!(unclaimed[0].epoch.get(), 77);
    settle().await;
    assert_eq!(pages(&node), 2, "three rows, once");
}

#[tokio::test(start_paused = true)]
async fn a_waiter_for_unclaimed_grants_is_woken_and_can_adopt_them() {
    let (node, session, _grants) = held().await;
    node.script().certificate = "fresh".to_owned();
    assert!(session.adopt(&scope("d")).await.unwrap().is_none());
    let wait = |session: Session| tokio::spawn(async move { session.until_unclaimed().await });
    let waiting = wait(session.clone());
    settle().await;
    assert!(!waiting.is_finished());
    node.script().grants.push(session_grant("d", 77));
    let found = waiting.await.unwrap().unwrap();
    assert_eq!((found.len(), found[0].epoch.get()), (1, 77));
    assert_eq!(session.until_unclaimed().await.unwrap(), found);
    let grant = session.adopt(&scope("d")).await.unwrap().unwrap();
    assert_eq!((grant.epoch().get(), &*grant.certificate()), (77, "fresh"));

    let waiting = wait(session.clone());
    settle().await;
    session.close().await.unwrap();
    assert_eq!(
        kind(waiting.await.unwrap()),
        ErrorKind::SessionLost(Loss::Closed)
    );
}

#[tokio::test(start_paused = true)]
async fn a_listing_neither_loses_nor_revives_what_changed_while_it_was_read() {
    let (node, session, [a, b, c]) = held().await;
    node.reply::<ReleaseRequest>(&[Serve, Refuse(Reason::Internal)]);
    end(&node, "b");
    // The listing shows the grants of a and c.
    let gate = pause_listing(&node).await;
    c.release().await.unwrap();
    end(&node, "c");
    let d = acquire(&node, &session, "d", 45).await;
    // The node still lists the grant of e, so that grant must stay in the digest.
    let e = acquire(&node, &session, "e", 46).await;
    e.release().await.unwrap_err();
    gate.add_permits(1);
    b.lost().await;
    assert_eq!(session.unclaimed(), []);
    settle().await;
    assert_eq!(
        [a.loss(), c.loss(), d.loss()],
        [None, Some(GrantLoss::Released), None]
    );
    assert_eq!((session.unclaimed(), pages(&node)), (vec![], 1));
}

/// Ends the grant of b on the node, and checks that the next keepalive finds that out.
async fn assert_loss_is_found_at_once(node: &FakeNode, b: &Grant) {
    let before = node.count::<KeepAliveRequest>();
    end(node, "b");
    b.lost().await;
    assert!(node.count::<KeepAliveRequest>() <= before + 1);
}

#[tokio::test(start_paused = true)]
async fn an_unexplained_mismatch_is_listed_ever_more_rarely_until_the_grants_change() {
    let (node, session, [_a, b, _c]) = held().await;
    node.script().always_differs = true;
    let keepalives = node.count::<KeepAliveRequest>();
    node.received::<KeepAliveRequest>(keepalives + 40).await;
    // Each listing reads two pages. Listings follow the 1st, 3rd, 6th, 11th, 20th and 37th
    // keepalive answer.
    let listings = pages(&node) / 2;
    assert!((4..=7).contains(&listings), "{listings}");
    let d = acquire(&node, &session, "d", 45).await;
    assert_loss_is_found_at_once(&node, &b).await;
    assert_eq!((b.loss(), d.loss()), (Some(GrantLoss::Superseded), None));
}

#[tokio::test(start_paused = true)]
async fn grants_that_come_and_go_during_listings_cause_no_backoff() {
    let (node, session, [_a, b, _c]) = held().await;
    node.script().always_differs = true;
    for epoch in 45..50 {
        let gate = pause_listing(&node).await;
        // An acquire and its release leave the digest as it was.
        let d = acquire(&node, &session, "d", epoch).await;
        d.release().await.unwrap();
        end(&node, "d");
        gate.add_permits(1);
        node.received::<GetSessionRequest>(pages(&node) + 1).await;
    }
    assert_loss_is_found_at_once(&node, &b).await;
}
