//! The keepalive thread is independent of the caller's threads and runtimes. These tests use TCP
//! and wait for real.

use tokio::runtime::{Builder, Runtime};

use super::*;

const TTL: Duration = Duration::from_secs(2);

/// A node on threads of its own.
fn node() -> (Runtime, FakeNode) {
    let elsewhere = Runtime::new().unwrap();
    let node = elsewhere.block_on(FakeNode::start_on_tcp());
    (elsewhere, node)
}

fn single_threaded() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

async fn open(node: &FakeNode) -> Session {
    let client = Client::connect([node.endpoint.clone()], Options::default()).unwrap();
    let options = OpenOptions::new(TTL).with_stall_limit(TTL);
    client.open_session_with(&holder(), options).await.unwrap()
}

/// Blocks this thread until `condition` holds, for at most eight keepalives.
fn block_until(node: &FakeNode, session: &Session, condition: impl Fn() -> bool) {
    let limit = node.count::<KeepAliveRequest>() + 8;
    while !condition() {
        assert_eq!(session.loss(), None);
        assert!(node.count::<KeepAliveRequest>() < limit);
        std::thread::sleep(Duration::from_millis(1));
    }
}

fn block_for_keepalives(count: usize, node: &FakeNode, session: &Session) {
    let enough = node.count::<KeepAliveRequest>() + count;
    block_until(node, session, || node.count::<KeepAliveRequest>() >= enough);
}

#[test]
fn keepalives_stalls_and_refreshes_are_handled_while_the_caller_blocks_its_only_thread() {
    let (_elsewhere, node) = node();
    node.script().wants_progress = true;
    node.script().certificate = certificate_for(SECOND, "first");
    single_threaded().block_on(async {
        let session = open(&node).await;
        let grant = session.acquire(&scope("s")).await.unwrap();
        node.script().certificate = "fresh".to_owned();
        block_until(&node, &session, || session.is_stalled());
        node.script().wants_progress = false;
        session.progress();
        block_for_keepalives(4, &node, &session);
        block_until(&node, &session, || &*grant.certificate() == "fresh");
        assert_eq!(grant.loss(), None);
    });
}

#[test]
fn an_ended_grant_is_signalled_while_the_callers_runtime_is_blocked_or_idle() {
    let (_elsewhere, node) = node();
    // The node lists no grants, as if each were revoked at once.
    node.script().compares = true;
    let runtime = single_threaded();
    let session = runtime.block_on(open(&node));
    let await_loss = |grant: Grant| {
        let lost = grant.lost_token();
        block_until(&node, &session, || lost.is_cancelled());
        assert_eq!(grant.loss(), Some(GrantLoss::Superseded));
    };
    runtime.block_on(async { await_loss(session.acquire(&scope("a")).await.unwrap()) });
    await_loss(runtime.block_on(session.acquire(&scope("b"))).unwrap());
}

#[test]
fn a_session_outlives_the_runtime_that_opened_it_and_works_in_another() {
    let (_elsewhere, node) = node();
    let session = single_threaded().block_on(open(&node));
    block_for_keepalives(3, &node, &session);
    single_threaded().block_on(async {
        session.acquire(&scope("s")).await.unwrap();
        assert!(session.close().await.unwrap());
    });
}

#[test]
fn sessions_are_lost_when_the_keepalive_task_ends() {
    // With connections in memory, the task runs in the runtime that opened the session.
    let session = single_threaded().block_on(async {
        let (node, session) = node_and_session().await;
        node.received::<KeepAliveRequest>(1).await;
        session
    });
    assert!(session.lost_token().is_cancelled());
    assert_eq!(session.loss(), Some(Loss::Lapsed));
}
