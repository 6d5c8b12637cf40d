//! These tests check what expires in a ledger, and what never expires.

use epoch_core::Certificate;
use uuid::Uuid;

use super::jobs::{Jobs, PERIOD_MS};
use super::*;
use crate::ledger::{Begun, Call, Entry, Failed, Finish, Matching, Outcome, Resolution};

fn ledger_of(jobs: &Jobs) -> SqliteLedger {
    SqliteLedger::open(&jobs.db.folder.path().join("content.db")).unwrap()
}

fn committed<T>(
    ledger: &mut SqliteLedger,
    jobs: &Jobs,
    work: impl FnOnce(&mut LedgerBatch<'_>) -> T,
) -> T {
    let mut batch = ledger.batch(true, || jobs.guard_ms).unwrap();
    let result = work(&mut batch);
    batch.commit().unwrap();
    result
}

/// Begins a call whose intent id is `request`.
fn begin(batch: &mut LedgerBatch<'_>, grant: &Certificate, request: &str) -> (Uuid, Begun) {
    begin_as(&Matching::default(), batch, grant, request)
}

/// Makes a call with an explicit intent id. If the ledger lets the call be sent, this records it as
/// failed. Returns whether the call was sent.
fn fails(batch: &mut LedgerBatch<'_>, grant: &Certificate) -> bool {
    let matching = Matching {
        replays_failures: true,
        ..Matching::default()
    };
    let (call, begun) = begin_as(&matching, batch, grant, "named");
    let outcome = Some(b"error".to_vec());
    batch.fail(&Failed { call, outcome }).unwrap();
    matches!(begun, Begun::InFlight)
}

/// Begins a call under `matching`. If the ledger asks for a confirmation of the grant, this gives
/// it.
fn begin_as(
    matching: &Matching,
    batch: &mut LedgerBatch<'_>,
    grant: &Certificate,
    request: &str,
) -> (Uuid, Begun) {
    let id = Uuid::new_v4();
    let mut entry = Entry {
        scope: grant.scope().clone(),
        token: "".into(),
        certificate: Arc::new(grant.clone()),
        confirmed: None,
        call: Some(Call {
            id,
            intent: request.parse().ok(),
            payload: PayloadDigest::of(request.as_bytes()),
            expected_revision: None,
            proof: None,
            summary: String::new(),
            check: None,
        }),
    };
    loop {
        match batch.begin(&entry, matching).unwrap().begun {
            Begun::Unconfirmed { challenge, .. } => entry.confirmed = Some(challenge),
            begun => return (id, begun),
        }
    }
}

fn finish(batch: &LedgerBatch<'_>, call: Uuid, outcome: Outcome, resolver: Option<&str>) {
    let resolution = resolver.map(|by| Resolution {
        by: by.to_owned(),
        note: String::new(),
    });
    batch
        .finish(&Finish {
            call,
            outcome,
            resolution,
        })
        .unwrap()
        .unwrap();
}

fn doubt(batch: &mut LedgerBatch<'_>, grant: &Certificate) -> Uuid {
    let (call, _) = begin(batch, grant, "doubt");
    finish(batch, call, Outcome::InDoubt("reset".to_owned()), None);
    call
}

/// Makes one call for each letter. Returns the letters whose calls were sent rather than replayed.
fn send(batch: &mut LedgerBatch<'_>, grant: &Certificate, requests: &str) -> String {
    let is_sent = |request: &char| match begin(batch, grant, &request.to_string()) {
        (call, Begun::InFlight) => {
            finish(batch, call, Outcome::Done(Vec::new()), None);
            true
        }
        (_, Begun::Replay { .. }) => false,
        (_, other) => panic!("{other:?}"),
    };
    requests.chars().filter(is_sent).collect()
}

#[test]
fn a_recurring_job_is_sent_again_after_the_lifetime_and_its_retry_is_not() {
    let mut jobs = Jobs::keeping();
    let mut ledger = ledger_of(&jobs);
    for expected in ["AB", "", "AB", "", "AB", ""] {
        let grant = jobs.grant("monthly");
        let sent = committed(&mut ledger, &jobs, |batch| send(batch, &grant, "AABA"));
        assert_eq!(sent, expected);
        jobs.wait(PERIOD_MS / 2);
    }
}

#[test]
fn a_failure_is_replayed_for_the_lifetime_of_an_intent() {
    let mut jobs = Jobs::keeping();
    let mut ledger = ledger_of(&jobs);
    for is_sent in [true, false, true, false] {
        let grant = jobs.grant("monthly");
        assert_eq!(
            committed(&mut ledger, &jobs, |batch| fails(batch, &grant)),
            is_sent
        );
        jobs.wait(PERIOD_MS / 2);
    }
}

#[test]
fn the_round_of_a_done_intent_outlasts_its_failure() {
    let mut jobs = Jobs::keeping();
    let mut ledger = ledger_of(&jobs);
    let grant = jobs.grant("a");
    committed(&mut ledger, &jobs, |batch| fails(batch, &grant));
    for (requests, round) in [("named", 1), ("other", 1), ("third", 0)] {
        jobs.wait(PERIOD_MS * 3 / 5);
        committed(&mut ledger, &jobs, |batch| {
            let (call, _) = begin_as(&Matching::default(), batch, &grant, requests);
            finish(batch, call, Outcome::Done(Vec::new()), None);
        });
        jobs.sweep_after(0);
        let past = committed(&mut ledger, &jobs, |batch| batch.past("a", "named", None));
        assert_eq!(past.unwrap().round, round, "{requests}");
    }
}

#[test]
fn under_a_rule_no_table_grows_with_one_time_jobs() {
    let without_rule = ["epoch_call", "epoch_fence"];
    for (mut jobs, expected) in [
        (Jobs::keeping(), &without_rule[..]),
        (Jobs::forgetting(), &[]),
    ] {
        let mut ledger = ledger_of(&jobs);
        let growing = jobs.growing_tables(|jobs, scope| {
            let grant = jobs.grant(scope);
            committed(&mut ledger, jobs, |batch| {
                send(batch, &grant, "AB");
                assert!(fails(batch, &grant));
                let call = doubt(batch, &grant);
                finish(batch, call, Outcome::NotDone, Some("operator"));
            });
        });
        assert_eq!(growing, expected);
    }
}

#[test]
fn doubts_keep_their_scopes_until_a_period_after_the_resolution_and_hold_up_no_other() {
    let mut jobs = Jobs::forgetting();
    let mut ledger = ledger_of(&jobs);
    let grants: Vec<_> = (0..70)
        .map(|number| jobs.grant(&format!("jobs/{number}")))
        .collect();
    let calls = committed(&mut ledger, &jobs, |batch| {
        grants
            .iter()
            .map(|grant| doubt(batch, grant))
            .collect::<Vec<_>>()
    });
    jobs.job("jobs/done");
    for ms in [PERIOD_MS * 9, 0, 0, PERIOD_MS / 2] {
        jobs.sweep_after(ms);
    }
    assert!(!jobs.knows("jobs/done"));
    assert_eq!(jobs.count("epoch_use"), 70);

    committed(&mut ledger, &jobs, |batch| {
        finish(batch, calls[0], Outcome::NotDone, Some("operator"))
    });
    jobs.sweep_after(PERIOD_MS - 9);
    assert!(jobs.knows("jobs/0"));
    jobs.sweep_after(9);
    let (_, late) = committed(&mut ledger, &jobs, |batch| begin(batch, &grants[0], "A"));
    assert!(matches!(late, Begun::Refused { reason, .. } if reason == Reason::EpochSuperseded));
    assert_eq!(jobs.count("epoch_call"), 69);
}

#[test]
fn a_full_batch_deletes_as_much_as_it_adds() {
    let mut jobs = Jobs::forgetting();
    let mut ledger = ledger_of(&jobs);
    for period in 0..2 {
        let grants: Vec<_> = (0..256)
            .map(|job| jobs.grant(&format!("jobs/{period}/{job}")))
            .collect();
        committed(&mut ledger, &jobs, |batch| {
            for grant in &grants {
                send(batch, grant, "A");
            }
        });
        jobs.wait(PERIOD_MS);
    }
    assert_eq!(jobs.count("epoch_fence"), 256);
}
