//! Keepalive streams stay within the default limits of nginx and HAProxy.

use super::*;

#[tokio::test(start_paused = true)]
async fn a_stream_is_never_silent_for_long_whatever_the_ttl() {
    let node = FakeNode::start();
    let _sessions = open_many(&client(&[&node]), 1, SECOND * 86_400).await;
    sleep(SECOND * 301).await;
    let sent = node.timed::<KeepAliveRequest>();
    let times: Vec<_> = sent
        .iter()
        .map(|(at, _)| *at)
        .chain([Instant::now()])
        .collect();
    let longest = times.windows(2).map(|pair| pair[1] - pair[0]).max();
    assert!(longest.unwrap() < SECOND * 40, "{longest:?}");
}

#[tokio::test(start_paused = true)]
async fn behind_nginx_a_stream_is_replaced_before_it_has_sent_a_mebibyte() {
    const SESSIONS: usize = 4_200;
    let node = FakeNode::start();
    node.script().behind_nginx = true;
    let sessions = open_many(&client(&[&node]), SESSIONS, TTL).await;
    sleep(TTL).await;
    assert!(sessions.iter().all(|session| session.loss().is_none()));
    let streams = node.script().stream_requests.clone();
    assert_eq!(streams[..2], [8_192; 2], "{streams:?}");
    // Each session sends one keepalive at the start, and four per TTL. A total within that bound
    // shows that replacing a stream did not make every session send an extra keepalive.
    assert!(streams.iter().sum::<usize>() <= SESSIONS * 5, "{streams:?}");
}

#[tokio::test(start_paused = true)]
async fn a_lease_outlasts_a_balancer_that_picks_a_frozen_node_seven_times_in_a_row() {
    let node = FakeNode::start();
    node.reply::<KeepAliveRequest>(&[&[Silence; 7][..], &[Serve]].concat());
    let session = open(&client(&[&node])).await;
    sleep(TTL * 2).await;
    assert_eq!(session.loss(), None);
}

#[tokio::test(start_paused = true)]
async fn a_lease_outlasts_a_balancer_that_connects_to_a_frozen_node_seven_times_in_a_row() {
    let node = FakeNode::start();
    let session = open(&client(&[&node])).await;
    node.script().connects = 0;
    node.script().drops_packets = true;
    node.hang_up().await;
    while node.script().connects < 7 && session.loss().is_none() {
        sleep(SECOND / 100).await;
    }
    node.script().drops_packets = false;
    sleep(TTL * 2).await;
    assert_eq!(session.loss(), None);
}
