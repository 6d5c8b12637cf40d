//! Following the holder of a scope.

use super::fake_node::WatchStep::{self, Changes, End, Events, Fail};
use super::*;
use crate::v1::WatchRequest;

fn follow(watches: &[&[WatchStep]]) -> (FakeNode, Follow) {
    let node = FakeNode::start();
    node.script().watches = watches.iter().map(|steps| steps.to_vec()).collect();
    let follow = client(&[&node]).follow(&scope("a"));
    (node, follow)
}

async fn epochs<const N: usize>(follow: &mut Follow) -> [Option<u64>; N] {
    let mut epochs = [None; N];
    for epoch in &mut epochs {
        *epoch = follow.next().await.unwrap().map(|held| held.epoch.get());
    }
    epochs
}

#[tokio::test(start_paused = true)]
async fn each_holder_shows_once_and_a_handover_shows_no_gap() {
    let (node, mut follow) = follow(&[
        &[
            Changes(5, &[("held", 7)]),
            Changes(6, &[("released", 7), ("granted", 8), ("transferred", 9)]),
            End,
        ],
        &[
            Changes(7, &[("expired", 9)]),
            Changes(8, &[("revoked", 10)]),
            Changes(9, &[("granted", 11)]),
        ],
    ]);
    let first = follow.next().await.unwrap().unwrap();
    assert_eq!(
        (first.holder, &*first.metadata, first.granted_ms),
        (holder(), "host-7", 7)
    );
    assert_eq!(
        epochs(&mut follow).await,
        [Some(8), Some(9), None, Some(11)]
    );
    let requests = node.each(|request: WatchRequest| (request.current, request.after));
    assert_eq!(requests, [(true, None), (false, Some("6.3".to_owned()))]);
}

#[tokio::test(start_paused = true)]
async fn after_missed_events_it_goes_on_from_the_current_state() {
    let gone = Fail(Reason::WatchCompacted);
    let (_node, mut follow) = follow(&[
        &[Changes(50, &[("held", 7)]), gone],
        &[Changes(60, &[("held", 7)]), gone],
        // A restored cluster can have lower cursors.
        &[Changes(2, &[("free", 0)]), Changes(3, &[("granted", 9)])],
    ]);
    assert_eq!(epochs(&mut follow).await, [Some(7), None, Some(9)]);
}

#[tokio::test(start_paused = true)]
async fn it_outlasts_an_outage_but_reports_a_cluster_that_it_has_never_reached() {
    let (node, mut follow) = follow(&[
        &[Changes(5, &[("free", 0)])],
        &[Changes(6, &[("granted", 7)])],
    ]);
    node.script().down = true;
    assert_eq!(kind(follow.next().await), ErrorKind::Unavailable(None));
    node.script().down = false;
    assert_eq!(epochs(&mut follow).await, [None]);
    node.script().down = true;
    node.hang_up().await;
    timeout(SECOND * 60, follow.next()).await.unwrap_err();
    node.script().down = false;
    assert_eq!(epochs(&mut follow).await, [Some(7)]);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_ignores_current_is_reported_as_too_old() {
    let (_node, mut follow) = follow(&[&[Events(&[], "5.0")]]);
    let error = follow.next().await.unwrap_err();
    assert_eq!(error.reason(), Some(Reason::Unimplemented));
    assert!(error.next_step().contains("raise --to 6"));
}
