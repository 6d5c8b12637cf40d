use epoch_core::{ClusterId, Incarnation};
use epochd_enrolment::messages::{Candidate, Identity, PublicKeys};
use uuid::Uuid;

use super::*;
use crate::nodes::Sighting;
use crate::survey::{RunningNode, SilentNode};

fn addresses(host: &str) -> [String; 3] {
    [7600, 7610, 7620].map(|port| format!("{host}:{port}"))
}

fn keys(disk: &str) -> PublicKeys {
    PublicKeys {
        peer: disk.to_owned(),
        signing: disk.to_owned(),
    }
}

/// Builds a survey from words: `HOST=ID` for a running node, `HOST=waits` or `HOST=silent`.
fn survey(listed: &str) -> Survey {
    let mut survey = Survey::default();
    for (host, state) in listed.split(' ').filter_map(|word| word.split_once('=')) {
        let seen = Sighting {
            listed: host.parse().unwrap(),
            is_tls: true,
            description: None,
            clock_s: None,
        };
        match state {
            "silent" => survey.silent.push(SilentNode {
                address: seen.address(),
                why: format!("{host} is silent"),
            }),
            "waits" => {
                let candidate = Candidate {
                    addresses: addresses(host),
                    keys: keys(host),
                    format: 4,
                };
                survey.waiting.push(WaitingNode { seen, candidate });
            }
            id => {
                let identity = Some(Identity {
                    cluster_id: ClusterId(Uuid::max()),
                    incarnation: Incarnation(Uuid::max()),
                    node: id.parse().unwrap(),
                });
                survey.running.push(RunningNode { seen, identity });
            }
        }
    }
    survey
}

/// Returns the step that is chosen in a cluster with the healthy voters 1 on `a` and 2 on `b`, and
/// node 3 on `c`. `third` describes node 3 as `ROLE STATE`, followed by the disk that its id is
/// bound to, if any.
fn step(listed: &str, third: &str, may_replace: bool) -> String {
    let third: Vec<_> = third.split(' ').collect();
    let members = [
        (1, "a", "leader", "up"),
        (2, "b", "voter", "up"),
        (3, "c", third[0], third[1]),
    ];
    let members = members.map(|(id, host, role, state)| {
        let [client, peer, admin] = addresses(host);
        Member {
            id,
            client,
            peer,
            admin,
            role: role.to_owned(),
            state: state.to_owned(),
            ..Member::default()
        }
    });
    let situation = Situation {
        survey: &survey(&format!("a=1 b=2 {listed}")),
        members: &members,
        bindings: third
            .get(2)
            .map(|disk| (3, Binding::Disk(keys(disk))))
            .into_iter()
            .collect(),
        may_replace,
    };
    match situation.next_step() {
        Ok(None) => "no step".to_owned(),
        Ok(Some(MemberStep::Promote(node))) => format!("promotes {node}"),
        Ok(Some(MemberStep::Add(node))) => format!("adds {}", node.seen.address()),
        Ok(Some(MemberStep::Remove(old, _))) => format!("removes {}", old.id),
        Err(error) => error.to_string(),
    }
}

#[test]
fn a_voter_is_removed_only_on_request() {
    for listed in ["c=waits", "C=waits", "d=waits"] {
        assert_eq!(step(listed, "voter unheard", true), "removes 3");
        assert!(step(listed, "voter unheard", false).ends_with("with --replace"));
    }
}

#[test]
fn every_other_situation_has_one_outcome_with_or_without_that_request() {
    for (listed, third, wanted) in [
        ("c=3", "voter up", "no step"),
        ("alias=3", "voter up", "no step"),
        ("c=silent", "voter unheard", "no step"),
        ("c=3 d=waits", "voter up", "adds d"),
        ("c=silent d=waits", "voter unheard", "adds d"),
        ("alias=silent d=waits", "voter unheard", "alias is silent"),
        ("c=3 d=waits", "learner up", "promotes 3"),
        ("c=waits", "learner unheard c", "adds c"),
        ("c=waits", "learner unheard lost-disk", "removes 3"),
        ("c=waits", "learner unheard", "removes 3"),
        ("c=waits", "voter unheard c", "rolled back or copied"),
        ("c=waits", "voter up", "still runs"),
        ("c=waits d=3", "voter unheard", "still runs"),
        ("", "voter unheard", "is not listed"),
        ("d=waits", "voter up", "is not listed"),
        ("c=3", "voter lost", "lost a part of its log"),
        ("c=3 d=4", "voter up", "was removed"),
    ] {
        for may_replace in [false, true] {
            let found = step(listed, third, may_replace);
            assert!(found.contains(wanted), "{listed}, {third}: {found}");
        }
    }
}
