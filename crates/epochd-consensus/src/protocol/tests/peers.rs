//! This file tests what a node concludes from a peer's answer to a ping.

use super::*;

#[test]
fn a_peer_could_lead_if_it_answers_knows_the_time_and_has_lost_nothing() {
    let mut node = voter(1);
    let asked = node.now.boot;
    assert_eq!(node.could_lead(2, asked), Err(CannotLead::Silent));
    node.gets_answer(2, |answer| answer.knows_time = false);
    assert_eq!(node.could_lead(2, asked), Err(CannotLead::Clock));
    node.gets_answer(2, |_| ());
    assert_eq!(node.could_lead(2, asked), Ok(()));
    node.gets_answer(2, |answer| answer.quiet = true);
    assert_eq!(node.could_lead(2, asked), Err(CannotLead::Quiet));
    assert_eq!(node.could_lead(2, asked + ms(1)), Err(CannotLead::Silent));
}

#[test]
fn only_an_idle_cluster_with_a_leader_skips_a_ping_and_never_two() {
    let settled = || {
        let mut node = voter(2);
        node.follows(1);
        node.gets_answer(3, |answer| answer.has_leader = true);
        node.wait(ms(100));
        node
    };
    assert!(!settled().is_ping_due(3));
    let changes: [fn(&mut Protocol); 4] = [
        |node| node.wait(ms(100)),
        |node| node.flushes_in(ms(1)),
        |node| node.gets_answer(3, |answer| answer.has_leader = false),
        |node| node.disk.last_log_id = Some(LogId::default()),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut node = settled();
        change(&mut node);
        assert!(node.is_ping_due(3), "change {number}");
    }
}
