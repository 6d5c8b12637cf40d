//! This file tests that a watch delivers each event once and in order, whatever fails.

use super::fake_node::WatchStep::{self, End, Events, Fail};
use super::*;
use crate::v1::WatchRequest;

const GONE: WatchStep = Fail(Reason::WatchCompacted);
const NO_LEADER: WatchStep = Fail(Reason::NoLeader);
const EVENT: WatchStep = Events(&["7.1"], "7.1");
const COMPACTED: ErrorKind = ErrorKind::Refused(Reason::WatchCompacted);

/// Starts one node for each element of `watches`. The element lists the steps that the node sends
/// in each successive watch.
fn nodes_with<const N: usize>(watches: [&[&[WatchStep]]; N]) -> [FakeNode; N] {
    watches.map(|watches| {
        let node = FakeNode::start();
        node.script().watches = watches.iter().map(|steps| steps.to_vec()).collect();
        node
    })
}

async fn watch_after_6<const N: usize>(nodes: &[FakeNode; N]) -> Watch {
    let client = client(&nodes.each_ref());
    client
        .watch(Watched::All, "6.0".parse().ok())
        .await
        .unwrap()
}

async fn next_cursor(watch: &mut Watch) -> String {
    watch.next().await.unwrap().cursor.to_string()
}

/// Returns the starting cursor of each watch that the node received, or an empty string for a watch
/// without a cursor.
fn resumed_after(node: &FakeNode) -> Vec<String> {
    node.each(|request: WatchRequest| request.after.unwrap_or_default())
}

fn watch_counts(nodes: &[FakeNode; 3]) -> [usize; 3] {
    nodes.each_ref().map(FakeNode::count::<WatchRequest>)
}

#[tokio::test(start_paused = true)]
async fn a_watch_resumes_between_and_inside_log_entries_without_gap_or_duplicate() {
    let nodes = nodes_with([&[
        &[Events(&["7.1", "8.1"], "8.1"), End],
        // This answer has a duplicate event, and then the first of the three events of one log
        // entry.
        &[Events(&["8.1", "9.1"], "9.1"), Fail(Reason::WatchLimit)],
        &[Events(&["9.2"], "9.2"), NO_LEADER],
        &[Events(&["9.3"], "9.3")],
    ]]);
    let mut watch = watch_after_6(&nodes).await;
    for cursor in ["7.1", "8.1", "9.1", "9.2", "9.3"] {
        assert_eq!(next_cursor(&mut watch).await, cursor);
    }
    assert_eq!(resumed_after(&nodes[0]), ["6.0", "8.1", "9.1", "9.2"]);
}

#[tokio::test(start_paused = true)]
async fn an_answer_without_events_moves_the_cursor_forward_only() {
    let [first, ahead, behind] = ["5.0", "7.0", "6.0"].map(|cursor| Events(&[], cursor));
    let [node] = nodes_with([&[&[first, ahead, behind, End], &[EVENT]]]);
    let client = client(&[&node]);
    // Spawning a task shows that these futures are `Send`.
    let task = tokio::spawn(async move {
        let watched = Watched::Prefix("a".to_owned());
        let mut watch = client.watch(watched, None).await.unwrap();
        assert_eq!(watch.cursor(), "5.0".parse().ok());
        next_cursor(&mut watch).await
    });
    assert_eq!(task.await.unwrap(), "7.1");
    assert_eq!(resumed_after(&node), ["", "7.0"]);
    assert_eq!(node.each(|request: WatchRequest| request.prefix), ["a"; 2]);
}

#[tokio::test(start_paused = true)]
async fn a_silent_node_is_left_and_a_cancelled_next_loses_nothing() {
    for patience in [SECOND * 60, Duration::from_millis(5), Duration::ZERO] {
        let two_events = Events(&["7.1", "7.2"], "7.2");
        let nodes = nodes_with([&[&[Events(&[], "6.5")]], &[&[two_events]]]);
        let mut watch = watch_after_6(&nodes).await;
        let mut cursors = Vec::new();
        while cursors.len() < 2 {
            cursors.extend(timeout(patience, next_cursor(&mut watch)).await);
            sleep(Duration::from_millis(5)).await;
        }
        assert_eq!(cursors, ["7.1", "7.2"]);
        assert_eq!(resumed_after(&nodes[1]), ["6.5"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_watch_that_no_node_serves_is_unavailable_and_can_be_resumed() {
    for (down, reason) in [(true, None), (false, Some(Reason::NoLeader))] {
        let nodes = nodes_with([&[&[NO_LEADER][..]; 400]]);
        nodes[0].script().down = down;
        let mut watch = watch_after_6(&nodes).await;
        assert_eq!(kind(watch.next().await), ErrorKind::Unavailable(reason));
        nodes[0].script().down = false;
        nodes[0].script().watches = vec![vec![EVENT]];
        assert_eq!(next_cursor(&mut watch).await, "7.1");
    }
}

#[tokio::test(start_paused = true)]
async fn events_that_some_nodes_have_compacted_come_from_another() {
    let gone: &[&[WatchStep]] = &[&[GONE]];
    let busy_at_first: &[&[WatchStep]] = &[&[NO_LEADER], &[NO_LEADER], &[NO_LEADER], &[EVENT]];
    // Once the cursor has moved, earlier refusals no longer count.
    let moves: &[&[WatchStep]] = &[&[Events(&[], "6.5"), GONE]];
    for (watches, counts) in [
        ([gone, gone, &[&[EVENT]]], [1, 1, 1]),
        ([gone, busy_at_first, gone], [1, 4, 1]),
        ([&[&[GONE], &[EVENT]], moves, gone], [2, 1, 0]),
    ] {
        let nodes = nodes_with(watches);
        // The restarted node leads, so the others point to it.
        for node in &nodes {
            node.script().leader = Some(nodes[0].endpoint.clone());
        }
        assert_eq!(next_cursor(&mut watch_after_6(&nodes).await).await, "7.1");
        assert_eq!(watch_counts(&nodes), counts);
    }
}

#[tokio::test(start_paused = true)]
async fn events_are_gone_once_every_node_has_said_so_and_each_is_tried_once() {
    // A node whose log has not reached the cursor sends empty answers for a while before it
    // refuses.
    let waiting = Events(&[], "6.0");
    for steps in [&[GONE][..], &[waiting, waiting, GONE]] {
        let nodes = nodes_with([&[steps; 9][..]; 3]);
        let mut watch = watch_after_6(&nodes).await;
        for count in [1, 2] {
            assert_eq!(kind(watch.next().await), COMPACTED);
            assert_eq!(watch_counts(&nodes), [count; 3]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_down_or_silent_delays_that_answer_only_for_a_while() {
    for down in [true, false] {
        let nodes = nodes_with([&[&[GONE]], &[], &[&[GONE]]]);
        nodes[1].script().down = down;
        assert_eq!(kind(watch_after_6(&nodes).await.next().await), COMPACTED);
        let [first, silent, last] = watch_counts(&nodes);
        let tries = silent.max(nodes[1].script().connects);
        assert!(
            first == 1 && last == 1 && (2..=5).contains(&tries),
            "{tries}"
        );
    }
}
