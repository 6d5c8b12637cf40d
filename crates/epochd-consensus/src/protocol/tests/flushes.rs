//! This file tests how the flush time is measured.

use super::*;

#[test]
fn a_flush_counts_while_it_runs_and_is_shown_until_a_probe_is_faster() {
    let mut node = voter(1);
    let times = |node: &Protocol| {
        (
            node.own_flush(),
            node.disk.flushes.usual_time(node.now.boot),
        )
    };
    (0..2).for_each(|_| node.flushes_in(ms(2)));
    node.disk.flushes.on_queued(node.now.boot);
    node.wait(SECOND);
    assert_eq!(times(&node), (SECOND, Some(SECOND)));
    node.disk.flushes.on_flushed(node.now.boot);
    node.disk.flushes.on_done(node.now.boot);
    assert_eq!(times(&node), (SECOND, Some(SECOND)));
    node.wait(FLUSH_COUNTS_FOR);
    assert_eq!(times(&node), (SECOND, Some(SECOND)));
    assert!(node.disk.flushes.begin_probe_if_due(node.now.boot));
    node.wait(ms(2));
    node.disk.flushes.on_probed(node.now.boot);
    assert_eq!(times(&node), (Duration::ZERO, Some(ms(2))));
    assert!(!node.disk.flushes.begin_probe_if_due(node.now.boot));
}

#[test]
fn a_disk_no_longer_hangs_once_its_flush_has_ended_unless_that_repeats() {
    let mut node = voter(1);
    let hangs = |node: &Protocol| {
        let usual = node.disk.flushes.usual_time(node.now.boot);
        [Some(node.own_flush()), usual].map(|time| time >= Some(FLUSH_HANGS_AFTER))
    };
    node.disk.flushes.on_queued(node.now.boot);
    node.wait(FLUSH_HANGS_AFTER);
    assert_eq!(hangs(&node), [true; 2]);
    node.disk.flushes.on_flushed(node.now.boot);
    node.disk.flushes.on_done(node.now.boot);
    assert_eq!(hangs(&node), [false; 2]);
    node.flushes_in(FLUSH_HANGS_AFTER);
    assert_eq!(hangs(&node), [true; 2]);
    node.flushes_in(ms(2));
    assert_eq!(hangs(&node), [false; 2]);
}
