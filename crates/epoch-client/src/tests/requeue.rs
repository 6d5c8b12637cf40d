//! Waits without a limit, and waits whose own session ends.

use tokio::task::JoinHandle;

use super::*;

const MINUTE: Duration = Duration::from_secs(60);

/// A client whose wait for the scope `s` has reached the node. The node serves the next acquire.
struct Standby {
    node: FakeNode,
    clock: SuspendableClock,
    client: Client,
    granted: JoinHandle<Result<Grant, Error>>,
}

impl Standby {
    async fn start(wait: Duration) -> Self {
        let node = FakeNode::start();
        node.reply::<AcquireRequest>(&[Silence, Serve]);
        let clock = SuspendableClock::default();
        let client = client_with(&[&node], clock.options());
        let granted = tokio::spawn(hold(&client, wait).send());
        node.received::<AcquireRequest>(1).await;
        Self {
            node,
            clock,
            client,
            granted,
        }
    }
}

fn hold(client: &Client, wait: Duration) -> Acquire<Scope, NewSession> {
    client
        .hold(&scope("s"), &holder(), OpenOptions::new(TTL))
        .wait(wait)
}

fn waits_s(node: &FakeNode) -> Vec<i64> {
    node.each(|request: AcquireRequest| request.wait.unwrap().seconds)
}

#[tokio::test(start_paused = true)]
async fn after_a_pause_past_the_ttl_a_new_session_waits_for_the_rest() {
    let Standby {
        node,
        clock,
        granted,
        ..
    } = Standby::start(MINUTE * 10).await;
    clock.suspend(MINUTE * 4);
    let grant = granted.await.unwrap().unwrap();
    let sessions = node.each(|request: AcquireRequest| request.session_id);
    assert_eq!(sessions[1], grant.session().id().to_string());
    assert_eq!(
        node.each(|request: CloseRequest| request.session_id),
        sessions[..1]
    );
    assert_eq!(waits_s(&node), [600, 359]);
}

#[tokio::test(start_paused = true)]
async fn a_wait_whose_time_ran_out_in_the_pause_has_expired() {
    let Standby {
        node,
        clock,
        granted,
        ..
    } = Standby::start(MINUTE).await;
    clock.suspend(MINUTE * 2);
    assert_eq!(
        kind(granted.await.unwrap()),
        ErrorKind::Refused(Reason::WaitExpired)
    );
    assert_eq!(
        (node.count::<OpenRequest>(), node.count::<CloseRequest>()),
        (1, 1)
    );
}

#[tokio::test(start_paused = true)]
async fn only_a_wait_without_a_limit_outlasts_an_outage() {
    for wait in [MINUTE * 60, Duration::MAX] {
        let Standby { node, granted, .. } = Standby::start(wait).await;
        node.script().down = true;
        node.hang_up().await;
        sleep(MINUTE).await;
        node.script().down = false;
        let failure = granted.await.unwrap().err().map(|error| error.kind());
        assert_eq!(
            failure,
            (wait < Duration::MAX).then_some(ErrorKind::Unavailable(None))
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_wait_without_a_limit_reports_a_cluster_that_it_has_never_reached() {
    let node = FakeNode::start();
    node.script().down = true;
    let client = client(&[&node]);
    let unavailable = ErrorKind::Unavailable(None);
    assert_eq!(kind(hold(&client, Duration::MAX).send().await), unavailable);
    let raw = client.acquire_without_limit(AcquireRequest::default());
    assert_eq!(kind(raw.await), unavailable);
}

#[tokio::test(start_paused = true)]
async fn a_wait_without_a_limit_keeps_its_id_until_the_cluster_gives_it_up() {
    let (node, session) = node_and_session().await;
    let [expired, superseded] = [Reason::WaitExpired, Reason::EpochSuperseded].map(Refuse);
    node.reply::<AcquireRequest>(&[Silence, Silence, expired, superseded, Serve]);
    let acquire = session.request(&scope("s")).wait(Duration::MAX);
    acquire.send().await.unwrap();
    assert_eq!(
        node.each(|request: AcquireRequest| request.request_id),
        [1, 1, 1, 2, 3]
    );
    assert_eq!(waits_s(&node), [86_400; 5]);
}

#[tokio::test(start_paused = true)]
async fn a_wait_that_the_cluster_gives_up_early_goes_on_in_its_own_session() {
    let node = FakeNode::start();
    let [expired, superseded] = [Reason::WaitExpired, Reason::EpochSuperseded].map(Refuse);
    node.reply::<AcquireRequest>(&[expired, superseded, Serve]);
    hold(&client(&[&node]), MINUTE).send().await.unwrap();
    assert_eq!(
        node.each(|request: AcquireRequest| request.request_id),
        [1, 2, 3]
    );
    assert_eq!(node.count::<OpenRequest>(), 1);
}

#[tokio::test(start_paused = true)]
async fn an_expired_session_queues_again_unless_it_was_replaced_or_did_not_wait() {
    let attempt = TaskAttempt {
        task: "task".parse().unwrap(),
        number: AttemptNumber::new(1).unwrap(),
    };
    for (wait, highest, refusal, opens) in [
        (MINUTE, 1, None, 2),
        (MINUTE, 2, Some(Reason::AttemptReplaced), 1),
        (Duration::ZERO, 1, Some(Reason::SessionExpired), 1),
    ] {
        let node = FakeNode::start();
        node.script().attempt = highest;
        node.reply::<AcquireRequest>(&[Refuse(Reason::SessionExpired), Serve]);
        let granted = hold(&client(&[&node]), wait)
            .attempt(attempt.clone())
            .send()
            .await;
        assert_eq!(granted.err().and_then(|error| error.reason()), refusal);
        assert_eq!(node.count::<OpenRequest>(), opens);
    }
}

#[tokio::test(start_paused = true)]
async fn a_wait_does_not_queue_again_after_a_close_or_a_denial() {
    for loss in [Loss::Closed, Loss::Denied] {
        let Standby {
            node,
            client,
            granted,
            ..
        } = Standby::start(Duration::MAX).await;
        match loss {
            Loss::Closed => client.shutdown().await.unwrap(),
            _ => node.reply::<KeepAliveRequest>(&[Refuse(Reason::PermissionDenied)]),
        }
        assert_eq!(kind(granted.await.unwrap()), ErrorKind::SessionLost(loss));
        assert_eq!(node.count::<OpenRequest>(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_pending_grant_has_the_session_that_waits_now() {
    let node = FakeNode::start();
    node.reply::<AcquireRequest>(&[Refuse(Reason::SessionExpired), Silence]);
    let mut pending = hold(&client(&[&node]), MINUTE).open().await.unwrap();
    timeout(SECOND, pending.granted()).await.unwrap_err();
    let sessions = node.each(|request: AcquireRequest| request.session_id);
    assert_ne!(sessions[0], sessions[1]);
    assert_eq!(pending.session().id().to_string(), sessions[1]);
}
