//! Acquiring any one of a set of scopes.

use super::*;
use crate::v1::CancelWaitRequest;

fn set(names: &[&str]) -> ScopeSet {
    ScopeSet::parse(names).unwrap()
}

#[tokio::test(start_paused = true)]
async fn the_grant_says_which_scope_of_the_set_it_is() {
    for grants_at_open in [true, false] {
        let node = FakeNode::start();
        node.script().grants_at_open = grants_at_open;
        let slots = set(&["p/2", "p/1"]);
        let acquire = client(&[&node]).hold_any(&slots, &holder(), OpenOptions::new(TTL));
        assert_eq!(acquire.send().await.unwrap().scope(), &scope("p/2"));
        let first = node.requests::<OpenRequest>().remove(0).acquire.unwrap();
        assert_eq!((&*first.scope, &first.any_of), ("", &Some((&slots).into())));
        let then = node.each(|request: AcquireRequest| (request.request_id, request.any_of));
        let repeated = (!grants_at_open).then_some((first.request_id, first.any_of));
        assert_eq!(then, repeated.as_slice());
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_same_set_reuses_the_id_of_an_unknown_outcome() {
    let (node, session) = node_and_session().await;
    node.reply::<AcquireRequest>(&[Refuse(Reason::Internal), Serve]);
    let acquire = async |names| session.request_any(&set(names)).send().await;
    assert!(acquire(&["a", "b"]).await.unwrap_err().outcome_unknown());
    for names in [&["a", "c"], &["b", "a"], &["a", "b"]] {
        acquire(names).await.unwrap();
    }
    let ids = node.each(|request: AcquireRequest| request.request_id);
    assert_eq!(ids, [1, 2, 1, 3]);
}

#[tokio::test(start_paused = true)]
async fn a_dropped_wait_releases_the_scope_that_its_cancellation_names() {
    let (node, session) = node_and_session().await;
    node.reply::<AcquireRequest>(&[Silence]);
    node.script().cancelled_epoch = Some(77);
    node.script().cancelled_scope = Some("b".to_owned());
    let acquire = session.request_any(&set(&["a", "b"])).wait(Duration::MAX);
    timeout(SECOND, acquire.send()).await.unwrap_err();
    node.received::<ReleaseRequest>(1).await;
    assert_eq!(node.each(|request: CancelWaitRequest| request.scope), [""]);
    let released = node.each(|request: ReleaseRequest| (request.scope, request.epoch));
    assert_eq!(released, [("b".to_owned(), 77)]);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_drops_the_set_is_reported_as_too_old() {
    for (field, reason) in [
        ("scope", Reason::Unimplemented),
        ("metadata", Reason::InvalidArgument),
    ] {
        let (node, session) = node_and_session().await;
        node.script().detail = Some(("field", field));
        node.reply::<OpenRequest>(&[Refuse(Reason::InvalidArgument)]);
        node.reply::<AcquireRequest>(&[Refuse(Reason::InvalidArgument)]);
        let slots = set(&["a", "b"]);
        let own = client(&[&node]).hold_any(&slots, &holder(), OpenOptions::new(TTL));
        for refused in [own.send().await, session.request_any(&slots).send().await] {
            let error = refused.unwrap_err();
            assert_eq!(error.reason(), Some(reason));
            assert_eq!(error.next_step().contains("raise --to 6"), field == "scope");
        }
    }
}
