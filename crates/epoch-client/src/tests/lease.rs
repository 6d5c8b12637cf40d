//! This file tests that the loss signal comes before the cluster can grant the scopes again, but
//! not much earlier.

use super::*;

/// When a session's keepalives arrived.
fn keepalive_times(node: &FakeNode, session: &Session) -> Vec<Instant> {
    let all = node.timed::<KeepAliveRequest>().into_iter();
    let own = all.filter(|(_, request)| request.session_id == session.id().to_string());
    own.map(|(at, _)| at).collect()
}

fn reply_to(session: &Session, node: &FakeNode, replies: &[FakeReply]) {
    let id = session.id().to_string();
    node.script().keepalives_of.insert(id, replies.to_vec());
}

async fn lapsed_at(session: &Session) -> Instant {
    session.lost().await;
    assert_eq!(session.loss(), Some(Loss::Lapsed));
    Instant::now()
}

#[tokio::test(start_paused = true)]
async fn a_session_lapses_within_a_ttl_of_sending_its_last_acknowledged_message() {
    for acknowledged in [&[][..], &[Serve], &[Serve; 2], &[Serve; 3], &[Late(1_900)]] {
        let (node, session) = node_and_session().await;
        let opened = Instant::now();
        reply_to(&session, &node, &[acknowledged, &[Silence]].concat());
        let lost = lapsed_at(&session).await;
        let sent = [vec![opened], keepalive_times(&node, &session)].concat();
        let last = sent[acknowledged.len()];
        assert!(
            lost <= last + TTL && lost > last + TTL * 9 / 10,
            "{acknowledged:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_answer_to_a_timed_out_keepalive_counts_from_its_own_sending() {
    // If the node is serving another session, the client retries on that node instead of moving to
    // the next.
    for other_sessions in [1, 0] {
        let [first, second] = nodes();
        let client = client(&[&first, &second]);
        let others = open_many(&client, other_sessions, SECOND).await;
        let session = open(&client).await;
        reply_to(&session, &first, &[Late(2_500), Silence]);
        reply_to(&session, &second, &[Silence]);
        let lost = lapsed_at(&session).await;
        let mut sent = [&first, &second]
            .map(|node| keepalive_times(node, &session))
            .concat();
        sent.sort_unstable();
        let late = sent[0] + Duration::from_millis(2_500);
        assert!(sent.len() >= 3 && sent[1] < late, "it timed out");
        assert!(lost <= sent[0] + TTL && lost > sent[0] + TTL * 9 / 10);
        assert!(others.iter().all(|other| other.loss().is_none()));
    }
}

#[tokio::test(start_paused = true)]
async fn round_trips_of_up_to_a_third_of_the_ttl_lose_nothing() {
    // With 40 sessions, the number of keepalives is more than twice the limit for probes on a new
    // stream.
    for count in [1, 40] {
        for (ttl_ms, round_trips) in [
            (1_000, [20, 150, 250, 330]),
            (3_000, [60, 540, 900, 990]),
            (10_000, [1_000, 1_700, 2_600, 3_300]),
        ] {
            for round_trip_ms in round_trips {
                let nodes: [FakeNode; 3] = nodes();
                for node in &nodes {
                    // An open whose round trip exceeds the time-out of one try never succeeds.
                    node.reply::<OpenRequest>(&[Late(round_trip_ms.min(1_900))]);
                    node.reply::<KeepAliveRequest>(&[Late(round_trip_ms)]);
                }
                let ttl = Duration::from_millis(ttl_ms);
                let sessions = open_many(&client(&nodes.each_ref()), count, ttl).await;
                sleep(ttl * 6).await;
                let kept = sessions.iter().all(|session| session.loss().is_none());
                assert!(
                    kept,
                    "{count} sessions of {ttl_ms} ms at {round_trip_ms} ms"
                );
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_lease_counts_from_the_first_attempt_to_open_it() {
    let node = FakeNode::start();
    node.reply::<OpenRequest>(&[Silence, Serve, Late(1_500)]);
    node.reply::<KeepAliveRequest>(&[Silence]);
    let client = client(&[&node]);
    let first = Instant::now();
    assert!(lapsed_at(&open(&client).await).await <= first + TTL);
    let too_slow = client.open_session(&holder(), SECOND).await;
    assert_eq!(kind(too_slow), ErrorKind::SessionLost(Loss::Lapsed));
}

#[tokio::test(start_paused = true)]
async fn keepalives_are_retried_until_a_node_serves_them() {
    let [silent, refusing, serving] = nodes();
    silent.reply::<KeepAliveRequest>(&[Silence]);
    refusing.reply::<KeepAliveRequest>(&[Refuse(Reason::NoLeader)]);
    let session = open(&client(&[&silent, &refusing, &serving])).await;
    let (alone, other) = node_and_session().await;
    alone.reply::<KeepAliveRequest>(&[Refuse(Reason::NoLeader), Silence, Serve]);
    sleep(TTL * 4).await;
    assert_eq!((session.loss(), other.loss()), (None, None));
}

#[tokio::test(start_paused = true)]
async fn while_no_node_serves_they_are_retried_at_a_bounded_rate() {
    let [refusing, down] = nodes();
    refusing.reply::<KeepAliveRequest>(&[Refuse(Reason::NoLeader)]);
    down.script().down = true;
    open(&client(&[&refusing, &down])).await.lost().await;
    let attempts = refusing.count::<KeepAliveRequest>() + down.script().connects;
    // Pauses grow from 20 ms to at least 100 ms.
    assert!((4..120).contains(&attempts), "{attempts}");
}

#[tokio::test(start_paused = true)]
async fn an_expired_session_stays_lost_and_nothing_is_opened_or_acquired_again() {
    let (node, session, grant) = node_and_grant().await;
    node.received::<KeepAliveRequest>(1).await;
    node.reply::<KeepAliveRequest>(&[Refuse(Reason::SessionExpired), Serve]);
    grant.lost().await;
    sleep(TTL * 4).await;
    let lost = ErrorKind::SessionLost(Loss::Expired);
    assert_eq!(grant.loss(), Some(GrantLoss::Session(Loss::Expired)));
    assert_eq!(kind(grant.certify().await), lost);
    assert_eq!(kind(session.acquire(&scope("s")).await), lost);
    assert_eq!(kind(session.adopt(&scope("s")).await), lost);
    assert_eq!(node.count::<KeepAliveRequest>(), 2);
    assert_eq!(
        node.count::<OpenRequest>() + node.count::<AcquireRequest>(),
        2
    );
    assert_eq!(
        node.count::<CertifyRequest>() + node.count::<GetSessionRequest>(),
        0
    );
}

async fn suspendable() -> (FakeNode, SuspendableClock, Session) {
    let node = FakeNode::start();
    let clock = SuspendableClock::default();
    let session = open(&client_with(&[&node], clock.options())).await;
    (node, clock, session)
}

#[tokio::test(start_paused = true)]
async fn the_time_left_counts_a_suspend_and_reaches_zero_with_the_loss() {
    let (_node, clock, session) = suspendable().await;
    let left = session.left();
    assert!(left < TTL && left > TTL * 9 / 10, "{left:?}");
    clock.suspend(TTL / 2);
    assert_eq!(session.left(), left - TTL / 2);
    clock.suspend(left - TTL / 2);
    assert_eq!(session.left(), Duration::ZERO);
    assert_eq!(session.loss(), Some(Loss::Lapsed));
}

#[tokio::test(start_paused = true)]
async fn after_a_suspend_beyond_the_ttl_the_loss_shows_at_once_and_nothing_is_written() {
    let (node, clock, session) = suspendable().await;
    let other = open(&client_with(&[&node], clock.options())).await;
    let grant = session.acquire(&scope("s")).await.unwrap();
    sleep(TTL).await;
    assert_eq!(grant.loss(), None);
    clock.suspend(TTL);
    // No task has run since the resume.
    assert!(timeout(Duration::ZERO, other.lost()).await.is_ok());
    assert!(timeout(Duration::ZERO, grant.lost()).await.is_ok());
    assert_eq!(grant.loss(), Some(GrantLoss::Session(Loss::Lapsed)));
    let written = grant.put_record("late", RecordOptions::default()).await;
    assert_eq!(kind(written), ErrorKind::SessionLost(Loss::Lapsed));
    assert_eq!(node.count::<PutRecordRequest>(), 0);
}

#[tokio::test(start_paused = true)]
async fn after_a_suspend_waiters_are_woken_within_a_tick() {
    let (node, clock, session) = suspendable().await;
    let grant = session.acquire(&scope("s")).await.unwrap();
    node.received::<KeepAliveRequest>(1).await;
    clock.suspend(TTL);
    let resumed = Instant::now();
    grant.lost_token().cancelled().await;
    assert!(resumed.elapsed() <= Duration::from_millis(250));
}

#[tokio::test(start_paused = true)]
async fn an_answer_from_before_a_suspend_does_not_revive_the_session() {
    let (node, clock, session) = suspendable().await;
    // The first keepalive is sent at once, and the next ones in their slots.
    node.reply::<KeepAliveRequest>(&[Serve, Serve, Late(20), Serve]);
    node.received::<KeepAliveRequest>(3).await;
    // Suspend until the current lease has lapsed, but not beyond the lease that the third
    // keepalive's answer would give. That answer arrives before any task has read the clock.
    clock.suspend(TTL * 3 / 4);
    sleep(TTL).await;
    assert_eq!(session.loss(), Some(Loss::Lapsed));
    assert_eq!(node.count::<KeepAliveRequest>(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_short_suspend_loses_nothing() {
    let (_node, clock, session) = suspendable().await;
    for _ in 0..5 {
        clock.suspend(TTL / 2);
        sleep(TTL / 2).await;
    }
    assert_eq!(session.loss(), None);
}

/// Opens a session with a stall limit. Its node serves a keepalive only if the keepalive has a new
/// progress mark.
async fn with_stall_limit() -> (FakeNode, Session) {
    let node = FakeNode::start();
    node.script().wants_progress = true;
    let options = OpenOptions::new(TTL).with_stall_limit(TTL);
    let session = client(&[&node]).open_session_with(&holder(), options).await;
    (node, session.unwrap())
}

#[tokio::test(start_paused = true)]
async fn without_progress_the_session_ends_as_stalled() {
    let (node, session) = with_stall_limit().await;
    session.lost().await;
    let error = session.acquire(&scope("s")).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::SessionLost(Loss::Stalled));
    assert_eq!(error.reason(), Some(Reason::SessionExpired));
    // Only the first keepalive was served.
    let sent = keepalive_times(&node, &session);
    assert!(sent.len() >= 3 && Instant::now() <= sent[0] + TTL);
}

#[tokio::test(start_paused = true)]
async fn progress_renews_a_stalled_session_at_once_and_a_later_outage_is_a_lapse() {
    let (node, session) = with_stall_limit().await;
    for mark in 1..=5 {
        until(|| session.is_stalled()).await;
        session.progress();
        sleep(Duration::from_millis(1)).await;
        assert_eq!(node.script().served_mark, Some(mark));
    }
    until(|| session.is_stalled()).await;
    node.script().wants_progress = false;
    node.reply::<KeepAliveRequest>(&[Silence]);
    session.progress();
    lapsed_at(&session).await;
}

#[tokio::test(start_paused = true)]
async fn a_stall_refusal_that_progress_has_overtaken_does_not_count() {
    let (node, session) = with_stall_limit().await;
    node.reply::<KeepAliveRequest>(&[Late(20)]);
    // The refusal of the second keepalive is on its way.
    node.received::<KeepAliveRequest>(2).await;
    session.progress();
    sleep(Duration::from_millis(25)).await;
    assert!(!session.is_stalled());
    sleep(Duration::from_millis(100)).await;
    assert_eq!(node.script().served_mark, Some(1));
}

#[tokio::test(start_paused = true)]
async fn a_session_without_a_stall_limit_sends_no_progress_mark() {
    let (node, session) = node_and_session().await;
    session.progress();
    node.received::<KeepAliveRequest>(1).await;
    assert_eq!(node.requests::<KeepAliveRequest>()[0].progress, None);
}
