//! P4: every certificate verifies, and names the log entry of its grant.

use std::collections::BTreeMap;

use epoch_core::Position;

use super::Checked;
use super::life::{Coverage, Life, Received};
use crate::promise::{self, Violation, broken};
use crate::record::{AppliedEntry, CommittedGrant};

const P4: &str = "P4 provenance";

pub(super) fn check(life: &Life<'_>) -> Checked {
    let result = life
        .answers
        .iter()
        .try_for_each(|answer| alone(life, answer));
    (life.answers.len(), result.and_then(|()| together(life)))
}

fn alone(life: &Life<'_>, received: &Received<'_>) -> Result<(), Violation> {
    let grant = &received.grant;
    let position = received.position;
    let evidence = match (received.certificate_fault, life.indexes.get(grant)) {
        (Some(fault), _) => format!("the certificate for {grant} is wrong: {fault}"),
        (_, Some(index)) if *index != position.index => {
            format!("{grant} is in log entry {index}, and its certificate says {position}")
        }
        _ if position.group != 0 => {
            format!("the certificate for {grant} says {position}, and there is only group 0")
        }
        _ => return Ok(()),
    };
    broken(P4, evidence, [grant])
}

/// Compares the certificates' positions with each other, because a watch does not report which
/// leader wrote an entry.
fn together(life: &Life<'_>) -> Result<(), Violation> {
    // Skip a grant that is known not to be in the log. It has no position, and the check of P2
    // reports it.
    let may_be_logged = |answer: &&Received<'_>| {
        life.indexes.contains_key(&answer.grant) || life.coverage(answer) != Coverage::Watched
    };
    let mut answers: Vec<_> = life.answers.iter().filter(may_be_logged).collect();
    answers.sort_by_key(|answer| (answer.grant.incarnation, answer.position.index));
    answers
        .chunk_by(|a, b| a.grant.incarnation == b.grant.incarnation)
        .try_for_each(of_one_log)
}

fn of_one_log(answers: &[&Received<'_>]) -> Result<(), Violation> {
    let mut grants = BTreeMap::new();
    let mut observations = BTreeMap::new();
    let leadership = |answer: &Received<'_>| (answer.position.term, answer.position.leader);
    for (number, &received) in answers.iter().enumerate() {
        let grant = &received.grant;
        let position = received.position;
        let first = *grants.entry(grant).or_insert(position);
        if first != position {
            let evidence = format!("the certificates for {grant} say {first} and {position}");
            return broken(P4, evidence, [grant]);
        }
        // The pair (term, leader) never decreases from one log entry to the next.
        let earlier = answers[number.saturating_sub(1)];
        if leadership(earlier) > leadership(received) {
            let evidence = format!("no log has {position} after {}", earlier.position);
            return broken(P4, evidence, [&earlier.grant, grant]);
        }
        let Position {
            index,
            term,
            leader,
            ..
        } = position;
        observations.entry(index).or_insert(AppliedEntry {
            index,
            term,
            leader,
            commands: u32::MAX,
        });
    }
    let grants = grants.into_iter().map(|(grant, position)| CommittedGrant {
        grant: grant.clone(),
        position,
    });
    let observations: Vec<_> = observations.into_values().collect();
    promise::provenance(&grants.collect::<Vec<_>>(), &observations)
}
