use super::*;
use crate::v1::{BundleStatus, Clock, DiskSpace, Node, TlsCertificate};

/// Returns node 1's status in a cluster of three nodes that are all up. Node 2 is the leader.
fn healthy() -> StatusResponse {
    let node = |id| Node {
        id,
        peer: format!("host-{id}:7610"),
        role: if id == 2 { "leader" } else { "voter" }.to_owned(),
        state: "up".to_owned(),
        ..Node::default()
    };
    StatusResponse {
        node: 1,
        leader: Some(2),
        nodes: [1, 2, 3].map(node).into(),
        clock: Some(Clock {
            standing: "agrees".to_owned(),
            knows_time: true,
            guards: true,
            peers_ahead_ms: [(2, 500), (3, -500)].into(),
            ..Clock::default()
        }),
        bundle: Some(BundleStatus {
            left_s: 50,
            lifetime_s: 100,
            ..BundleStatus::default()
        }),
        ..StatusResponse::default()
    }
}

/// Applies `change` to the healthy status, and returns the resulting verdict and the kinds of the
/// findings.
fn judged(change: impl FnOnce(&mut StatusResponse)) -> String {
    let mut status = healthy();
    change(&mut status);
    let health = assess(&status);
    let kinds = health.findings.into_iter().map(|finding| finding.kind);
    [health.verdict]
        .into_iter()
        .chain(kinds)
        .collect::<Vec<_>>()
        .join(" ")
}

fn clock(status: &mut StatusResponse) -> &mut Clock {
    status.clock.as_mut().unwrap()
}

#[test]
fn a_node_that_is_not_up_degrades_the_cluster() {
    assert_eq!(judged(|_| {}), "healthy");
    for state in ["unheard", "lost", "stalled", "empty", "behind"] {
        let found = judged(|status| status.nodes[2].state = state.to_owned());
        assert_eq!(found, format!("degraded node_{state}"));
    }
}

#[test]
fn without_a_majority_the_nodes_are_blamed_once_and_the_clocks_not_at_all() {
    let mut status = healthy();
    status.leader = None;
    assert_eq!(assess(&status).findings[0].kind, "no_leader");
    clock(&mut status).standing = "disagrees".to_owned();
    for node in &mut status.nodes[1..] {
        node.state = "unheard".to_owned();
    }
    let health = assess(&status);
    assert_eq!((&*health.verdict, health.findings.len()), (UNAVAILABLE, 1));
    let action = "start node 2 (host-2:7610) and node 3 (host-3:7610), or check the network; \
                  if they run, ask them whether this node was removed";
    assert_eq!(health.findings[0].action, action);
    for node in &mut status.nodes[1..] {
        node.state = "lost".to_owned();
    }
    let [restore] = <[_; 1]>::try_from(assess(&status).findings).unwrap();
    assert!(restore.action.starts_with("unless their data folders"));
    status.nodes[0].state = "lost".to_owned();
    assert_eq!(judged(|healthy| *healthy = status), "unavailable node_lost");
}

#[test]
fn a_leader_that_misses_its_majority_does_not_claim_to_grant() {
    let mut status = healthy();
    status.node = 2;
    for follower in [0, 2] {
        status.nodes[follower].state = "unheard".to_owned();
    }
    let summary = "node 2 leads, but grants may fail: only 1 of 3 voters are reachable";
    assert_eq!(assess(&status).summary, summary);
}

#[test]
fn a_follower_does_not_claim_that_a_silent_leader_grants() {
    let mut status = healthy();
    for peer in [1, 2] {
        status.nodes[peer].state = "unheard".to_owned();
        let summary = "grants may fail: the last known leader, node 2, does not answer";
        assert_eq!(assess(&status).summary, summary);
    }
}

#[test]
fn a_learner_is_no_voter() {
    let mut status = healthy();
    status.nodes[2].role = "learner".to_owned();
    status.nodes[2].state = "unheard".to_owned();
    let health = assess(&status);
    assert!(health.summary.contains("2 of 2 voters"), "{health:?}");
    assert!(health.findings[0].action.contains("member remove 3"));
}

#[test]
fn wrong_clocks_degrade_the_cluster_until_they_stop_grants() {
    let found = judged(|status| clock(status).peers_ahead_ms = [(3, -501)].into());
    assert_eq!(found, "degraded clock_off");
    let found = judged(|status| clock(status).standing = "off".to_owned());
    assert_eq!(found, "degraded clock_off");
    for (stops, disagreeing, ahead) in [
        (false, "degraded clocks_disagree", "degraded time_ahead"),
        (
            true,
            "unavailable time_unknown",
            "unavailable time_poisoned",
        ),
    ] {
        let not_ready = || stops.then(|| "the time".to_owned());
        let found = judged(|status| {
            status.not_ready = not_ready();
            clock(status).standing = "disagrees".to_owned();
            clock(status).knows_time = !stops;
        });
        assert_eq!(found, disagreeing);
        let found = judged(|status| {
            status.not_ready = not_ready();
            clock(status).ahead_ms = 5_000;
            clock(status).poisoned = stops;
        });
        assert_eq!(found, ahead);
    }
}

#[test]
fn a_rollback_an_old_bundle_and_any_other_outage_are_found() {
    let found = judged(|status| status.rollback = Some("epoch 7".to_owned()));
    assert_eq!(found, "degraded rolled_back");
    let found = judged(|status| status.bundle.as_mut().unwrap().left_s = 49);
    assert_eq!(found, "degraded bundle_overdue");
    let found = judged(|status| status.bundle.as_mut().unwrap().needs_root = true);
    assert_eq!(found, "degraded bundle_needs_root");
    let found = judged(|status| status.not_ready = Some("nobody signs".to_owned()));
    assert_eq!(found, "unavailable not_ready");
}

#[test]
fn a_tls_certificate_is_due_in_the_last_fifth_of_its_life_and_its_last_30_days() {
    for (left_h, lifetime_h, verdict) in [
        (8, 24, "healthy"),
        (4, 24, "degraded tls_expiring"),
        (30 * 24, 3_650 * 24, "healthy"),
        (29 * 24, 3_650 * 24, "degraded tls_expiring"),
        (0, 0, "degraded tls_expired"),
    ] {
        let certificate = TlsCertificate {
            listener: "peer".to_owned(),
            left_s: left_h * 3_600,
            lifetime_s: lifetime_h * 3_600,
        };
        let found = judged(|status| status.nodes[2].tls_certificates.push(certificate));
        assert_eq!(found, verdict, "{left_h} of {lifetime_h} hours");
    }
}

#[test]
fn a_poisoned_clock_stops_grants_whatever_the_readiness_says() {
    let found = judged(|status| clock(status).poisoned = true);
    assert_eq!(found, "unavailable time_poisoned");
}

#[test]
fn slow_disks_and_links_are_named() {
    let mut status = healthy();
    status.nodes[0].flush_us = Some(250_000);
    status.nodes[1].round_trip_us = Some(400_000);
    assert_eq!(assess(&status).verdict, HEALTHY);
    status.nodes[2].round_trip_us = Some(450_000);
    status.nodes[1].flush_us = Some(1_200_000);
    status.nodes[2].flush_us = Some(300_000);
    let problems = assess(&status)
        .findings
        .into_iter()
        .map(|finding| finding.problem);
    assert_eq!(
        problems.into_iter().collect::<Vec<_>>(),
        [
            "the round trip from node 1 is over 400 ms to node 3 (450 ms)",
            "flushes are slow on node 2 (1200 ms), node 3 (300 ms)"
        ]
    );
    assert_eq!([pace(None), pace(Some(2_350))], ["-", "2.3 ms"]);
}

#[test]
fn nothing_is_granted_while_the_disk_of_the_leader_or_of_a_majority_hangs() {
    let with = |hanging: &[usize]| {
        judged(|status| {
            for node in hanging {
                status.nodes[*node].flush_us = Some(10_000_000);
            }
        })
    };
    assert_eq!(with(&[0]), "degraded disk_slow");
    assert_eq!(
        [with(&[1]), with(&[0, 2])],
        ["unavailable disk_hangs disk_slow"; 2]
    );
}

#[test]
fn no_grants_are_claimed_while_a_needed_disk_outlasts_a_clients_deadline() {
    let summary = |flush_us: u64, third_voter: &str| {
        let mut status = healthy();
        status.node = 2;
        status.nodes[0].flush_us = Some(flush_us);
        status.nodes[2].state = third_voter.to_owned();
        let health = assess(&status);
        assert_eq!(health.verdict, DEGRADED);
        health.summary
    };
    assert_eq!(
        summary(5_000_000, "unheard"),
        "node 2 leads, but grants may time out: writes wait for the disk of node 1"
    );
    assert!(summary(4_999_999, "unheard").contains("leads and grants"));
    assert!(summary(5_000_000, "up").contains("leads and grants"));
}

#[test]
fn beside_a_hung_disk_a_voter_counts_if_the_leader_reaches_it() {
    let asked = |node: u64, is_stalled: bool| {
        judged(|status| {
            status.node = node;
            status.nodes[0].flush_us = Some(10_000_000);
            status.nodes[2].state = "unheard".to_owned();
            status.nodes[2].stalled = is_stalled;
        })
    };
    assert_eq!(asked(1, false), "degraded node_unheard disk_slow");
    assert_eq!(
        [asked(1, true), asked(2, false)],
        ["unavailable disk_hangs node_unheard disk_slow"; 2]
    );
    let cut_off_from_the_leader = judged(|status| {
        status.nodes[0].flush_us = Some(10_000_000);
        status.nodes[2].state = "stalled".to_owned();
        status.nodes[2].stalled = true;
    });
    assert_eq!(
        cut_off_from_the_leader,
        "unavailable disk_hangs node_stalled disk_slow"
    );
}

#[test]
fn a_missing_key_is_a_finding_and_one_that_is_too_new_is_not() {
    assert_eq!(
        judged(|status| status.nodes[2].cannot_sign = true),
        "healthy"
    );
    let found = judged(|status| status.nodes[2].key_missing = true);
    assert_eq!(found, "degraded key_missing");
    let found = judged(|status| status.nodes[2].keys_unwritable = true);
    assert_eq!(found, "degraded keys_unwritable");
}

#[test]
fn grants_may_time_out_if_the_only_signer_has_a_very_slow_disk() {
    let mut status = healthy();
    status.nodes[2].flush_us = Some(6_000_000);
    status.nodes[1].cannot_sign = true;
    assert!(assess(&status).summary.contains("leads and grants"));
    status.nodes[0].cannot_sign = true;
    assert_eq!(
        assess(&status).summary,
        "node 2 leads, but grants may time out: certificates wait for the disk of node 3"
    );
}

#[test]
fn deleted_records_are_a_finding_of_their_own() {
    for (deleted_bytes, kind) in [
        (0, "records_near_limit"),
        (900, "record_intents_near_limit"),
    ] {
        let usage = crate::v1::RecordUsage {
            bytes: 1_000,
            deleted_bytes,
            bytes_max: 1_200,
            ..Default::default()
        };
        let health = assess(&StatusResponse {
            records_near_limit: vec![usage],
            ..healthy()
        });
        assert_eq!(health.verdict, DEGRADED);
        assert_eq!(health.findings[0].kind, kind);
        assert!(health.findings[0].problem.contains("1000 bytes of 1.1 KiB"));
    }
}

#[test]
fn tasks_are_a_finding_before_any_is_evicted() {
    for (percent, verdict) in [(89, HEALTHY), (90, DEGRADED)] {
        let status = StatusResponse {
            tasks_percent: Some(percent),
            ..healthy()
        };
        assert_eq!(assess(&status).verdict, verdict);
    }
}

/// Returns the status of the leader, node 1, with one node for each word of `states`.
fn cluster(states: &str) -> StatusResponse {
    let node = |(id, state): (u64, &str)| {
        let mut node = Node {
            id,
            ..healthy().nodes.remove(0)
        };
        match state {
            "learner" => node.role = state.to_owned(),
            "hung" => node.flush_us = Some(10_000_000),
            "hanging-for-2s" => node.flush_us = Some(2_000_000),
            "slow" => node.flush_us = Some(1_999_999),
            "full" => node.disks = vec![space("data", 49)],
            "nearly-full" => node.disks = vec![space("data", 50), space("backup", 0)],
            "far" => node.round_trip_us = Some(600_000),
            "cut-from-2" => node.cannot_reach = vec![2],
            "no-new-link-to-2" => node.cannot_connect = vec![2],
            "no-key" => {
                node.cannot_sign = true;
                node.keys_unwritable = true;
            }
            "new-key" => node.key_too_new = Some(true),
            "signs-not" => node.cannot_sign = true,
            _ => node.state = state.to_owned(),
        }
        node
    };
    StatusResponse {
        leader: Some(1),
        nodes: (1..).zip(states.split(' ')).map(node).collect(),
        ..healthy()
    }
}

fn space(disk: &str, free_bytes: u64) -> DiskSpace {
    DiskSpace {
        disk: disk.to_owned(),
        free_bytes,
        wanted_bytes: 100,
    }
}

fn stoppable(status: &StatusResponse) -> Vec<u64> {
    (1..=6)
        .filter(|node| may_stop(status, *node).is_ok())
        .collect()
}

#[test]
fn a_node_may_stop_if_the_others_can_store_and_sign_a_grant() {
    for (states, nodes) in [
        ("up", &[][..]),
        ("up up learner", &[3]),
        ("up up up", &[1, 2, 3]),
        ("up up unheard", &[3]),
        ("up behind lost", &[3]),
        ("up up behind", &[3]),
        ("up up stalled", &[3]),
        ("up up hung", &[3]),
        ("up up hanging-for-2s", &[3]),
        ("slow slow slow", &[1, 2, 3]),
        ("up up full", &[3]),
        ("full up up", &[1]),
        ("up full full", &[]),
        ("up up up full unheard", &[4, 5]),
        ("nearly-full nearly-full nearly-full", &[1, 2, 3]),
        ("up up empty", &[3]),
        ("up up of-a-newer-version", &[3]),
        ("up up far", &[3]),
        ("up up cut-from-2", &[2, 3]),
        ("up up no-new-link-to-2", &[1, 3]),
        ("up new-key new-key", &[2, 3]),
        ("up signs-not no-key", &[2, 3]),
        ("new-key up new-key new-key behind", &[1, 3, 4, 5]),
        ("up up up up unheard", &[1, 2, 3, 4, 5]),
        ("up up up unheard unheard", &[4, 5]),
        ("up unheard unheard", &[]),
        ("hung up up up up", &[]),
    ] {
        assert_eq!(stoppable(&cluster(states)), nodes, "{states}");
    }
    assert_eq!(
        may_stop(&cluster("up up unheard"), 2).unwrap_err(),
        "no majority would be left without node 2: node 3 does not answer"
    );
}

#[test]
fn no_node_may_stop_on_a_doubtful_view() {
    let doubts: [fn(&mut StatusResponse); 4] = [
        |status| status.leader = None,
        |status| status.not_ready = Some("the leader is stuck".to_owned()),
        |status| clock(status).standing = "disagrees".to_owned(),
        // Only this follower may be cut off from node 3, which the leader needs.
        |status| {
            status.nodes[0].state = "behind".to_owned();
            status.nodes[2].state = "unheard".to_owned();
            status.nodes[1].cannot_sign = true;
        },
    ];
    for doubt in doubts {
        let mut status = healthy();
        doubt(&mut status);
        assert_eq!(stoppable(&status), [0; 0], "{status:?}");
    }
}

#[test]
fn an_overdue_backup_and_a_principals_tasks_are_findings() {
    let overdue = Some(crate::v1::OverdueBackup { age_s: None });
    let found = judged(|status| status.nodes[2].overdue_backup = overdue);
    assert_eq!(found, "degraded backup_too_old");
    let found = judged(|status| status.tasks_near_limit = vec![crate::v1::TaskUsage::default()]);
    assert_eq!(found, "degraded tasks_near_limit");
}

#[test]
fn only_voters_that_are_up_add_to_the_tolerated_failures() {
    for (states, verdict, tolerated) in [
        ("up", HEALTHY, 0),
        ("up up", DEGRADED, 0),
        ("up up learner", DEGRADED, 0),
        ("up up up", HEALTHY, 1),
        ("up up behind", DEGRADED, 0),
        ("up up hung", DEGRADED, 0),
        ("up up full", DEGRADED, 0),
        ("up up nearly-full", DEGRADED, 1),
        ("up up unheard learner", DEGRADED, 0),
        ("up up up up", HEALTHY, 1),
        ("up up up up up", HEALTHY, 2),
        ("up up up up lost", DEGRADED, 1),
        ("up up new-key", HEALTHY, 1),
        ("up new-key new-key", DEGRADED, 0),
        ("up no-key no-key", DEGRADED, 0),
        ("up up far", DEGRADED, 0),
        ("up up cut-from-2", DEGRADED, 0),
        ("up up cut-from-2 cut-from-2 up", DEGRADED, 1),
        ("hung up up up up", UNAVAILABLE, 0),
    ] {
        let health = assess(&cluster(states));
        assert_eq!(health.verdict, verdict, "{states}");
        assert_eq!(health.tolerated_failures, Some(tolerated), "{states}");
    }
}

#[test]
fn a_node_that_is_behind_and_forwards_is_not_unavailable() {
    let found = judged(|status| {
        status.nodes[0].state = "behind".to_owned();
        status.not_ready = Some("behind".to_owned());
        status.forwards = Some(true);
    });
    assert_eq!(found, "degraded node_behind");
}

#[test]
fn disks_and_the_chain_of_bundles_are_findings_before_they_are_full() {
    for (disk, free_bytes, verdict) in [
        ("data", 100, "healthy"),
        ("data", 99, "degraded disk_nearly_full"),
        ("backup", 99, "degraded backup_disk_nearly_full"),
    ] {
        let space = space(disk, free_bytes);
        assert_eq!(judged(|status| status.nodes[2].disks.push(space)), verdict);
    }
    for (percent, verdict) in [(74, "healthy"), (75, "degraded bundle_chain_long")] {
        let found = judged(|status| status.bundle.as_mut().unwrap().chain_percent = Some(percent));
        assert_eq!(found, verdict);
    }
}

#[test]
fn a_voter_whose_clock_is_off_is_not_relied_on() {
    for (standing, third_ahead_ms, nodes) in [
        ("agrees", -501, &[3][..]),
        ("off", 0, &[1]),
        ("disagrees", 0, &[]),
    ] {
        let mut status = healthy();
        clock(&mut status).standing = standing.to_owned();
        clock(&mut status).peers_ahead_ms.insert(3, third_ahead_ms);
        assert_eq!(assess(&status).tolerated_failures, Some(0), "{standing}");
        assert_eq!(stoppable(&status), nodes, "{standing}");
    }
}

#[test]
fn a_change_of_voters_must_not_make_the_quorum_need_a_full_disk() {
    for (states, next, is_allowed) in [
        ("up up full", &[1, 3][..], false),
        ("up up full", &[1, 2], true),
        ("up up full learner", &[1, 3, 4], true),
        ("up up up full unheard", &[1, 2, 4, 5], false),
        // Full disks can be replaced one by one.
        ("full full full learner", &[1, 2, 4], true),
    ] {
        let checked = may_change_voters(&cluster(states), &next.iter().copied().collect());
        assert_eq!(checked.is_ok(), is_allowed, "{states} {next:?}");
    }
}
