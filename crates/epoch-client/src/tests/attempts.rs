//! Sessions for the attempts of a task.

use super::*;
use crate::v1::{ClearTaskRequest, GetTaskRequest};

async fn open_second_attempt(node: &FakeNode) -> Result<Session, Error> {
    let attempt = TaskAttempt {
        task: "job".parse().unwrap(),
        number: AttemptNumber::new(2).unwrap(),
    };
    client(&[node])
        .open_attempt(&holder(), OpenOptions::new(TTL), attempt)
        .await
}

#[track_caller]
fn assert_replaced_by_third(error: &Error) {
    assert_eq!(error.kind(), ErrorKind::Refused(Reason::AttemptReplaced));
    assert_eq!(error.replaced_by().map(u64::from), Some(3));
    assert_eq!(
        error.to_string(),
        "attempt 2 of job was replaced by attempt 3"
    );
}

#[tokio::test(start_paused = true)]
async fn a_session_whose_attempt_was_ignored_is_refused_and_never_renewed() {
    let node = FakeNode::start();
    node.script().ignores_attempts = true;
    let opened = open_second_attempt(&node).await;
    assert_eq!(kind(opened), ErrorKind::Refused(Reason::Unimplemented));
    settle().await;
    assert_eq!(node.count::<KeepAliveRequest>(), 0);
}

#[tokio::test(start_paused = true)]
async fn an_open_that_is_refused_or_replaced_before_its_answer_names_the_higher_attempt() {
    for (reason, reads) in [(Reason::AttemptReplaced, 0), (Reason::SessionExpired, 1)] {
        let node = FakeNode::start();
        node.script().attempt = 3;
        node.reply::<OpenRequest>(&[Refuse(reason)]);
        assert_replaced_by_third(&open_second_attempt(&node).await.unwrap_err());
        assert_eq!(node.count::<GetTaskRequest>(), reads);
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_session_counts_as_replaced_only_if_the_cluster_says_so() {
    let node = FakeNode::start();
    let session = open_second_attempt(&node).await.unwrap();
    node.reply::<AcquireRequest>(&[Refuse(Reason::SessionExpired)]);
    node.reply::<v1::AcquireManyRequest>(&[Refuse(Reason::SessionExpired)]);
    let acquire = async || session.acquire(&scope("s")).await.unwrap_err();
    for highest in [0, 1, 2] {
        node.script().attempt = highest;
        assert_eq!(acquire().await.reason(), Some(Reason::SessionExpired));
        assert_eq!(session.replaced_by().await.unwrap(), None);
    }
    node.script().attempt = 3;
    assert_replaced_by_third(&acquire().await);
    assert_replaced_by_third(&session.acquire_many(&[scope("s")]).await.unwrap_err());

    node.reply::<GetTaskRequest>(&[Silence]);
    assert_eq!(acquire().await.reason(), Some(Reason::SessionExpired));
    assert_eq!(
        kind(session.replaced_by().await),
        ErrorKind::Unavailable(None)
    );
}

#[tokio::test(start_paused = true)]
async fn a_session_without_a_task_never_asks_for_one() {
    let (node, session) = node_and_session().await;
    node.reply::<AcquireRequest>(&[Refuse(Reason::SessionExpired)]);
    session.acquire(&scope("s")).await.unwrap_err();
    assert_eq!(session.replaced_by().await.unwrap(), None);
    assert_eq!(node.count::<GetTaskRequest>(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_clear_whose_answer_is_lost_is_not_repeated() {
    let node = FakeNode::start();
    node.reply::<ClearTaskRequest>(&[Silence, Serve]);
    let cleared = client(&[&node])
        .clear_task(ClearTaskRequest::default())
        .await;
    assert!(cleared.unwrap_err().outcome_unknown());
    assert_eq!(node.count::<ClearTaskRequest>(), 1);
}
