//! Fences that are ahead of the cluster.

use epoch_core::Certificate;

use super::jobs::{Jobs, PERIOD_MS};
use super::*;
use crate::repair::{Ahead, FenceHeight};

/// Raises a fence under a higher incarnation, with an epoch that is a day ahead.
fn forge(jobs: &mut Jobs, scope: &str) -> Ahead {
    let forged = Fence {
        incarnation: "ffffffff-ffff-7fff-8fff-ffffffffffff".parse().unwrap(),
        epoch: Epoch::new((jobs.cluster_ms + 80_000_000) << 10).unwrap(),
        ..fence(1)
    };
    let forged = jobs.certificate(scope, forged);
    jobs.write(&forged, "").unwrap();
    Ahead::Fence {
        scope: forged.scope().clone(),
        height: FenceHeight::from(&forged),
    }
}

fn replace(jobs: &Jobs, found: &Ahead, fresh: &Certificate) -> bool {
    SqliteGuard::replace_ahead(&jobs.db.connection, found, fresh, jobs.guard_ms).unwrap()
}

#[test]
fn a_forged_fence_is_never_forgotten_and_other_scopes_still_are() {
    let mut jobs = Jobs::forgetting();
    let forged = forge(&mut jobs, "jobs/forged");
    // The thief's second barrier moves the file's idea of the cluster's time past the first.
    jobs.cluster_ms += 2 * PERIOD_MS;
    forge(&mut jobs, "elsewhere");
    jobs.guard_ms = jobs.cluster_ms;
    jobs.job("jobs/1");
    for _ in 0..3 {
        jobs.sweep_after(90_000_000);
    }
    assert!(jobs.knows("jobs/forged") && !jobs.knows("jobs/1"));
    let ceiling = FenceHeight::from(&jobs.job("jobs/2"));
    let ahead = SqliteGuard::ahead(&jobs.db.connection, ceiling).unwrap();
    assert_eq!(ahead[1..], [forged]);
}

#[test]
fn a_repair_lowers_only_the_fence_that_was_read_and_keeps_the_triggers() {
    let mut jobs = Jobs::forgetting();
    let late = jobs.job("jobs/1");
    let forged = forge(&mut jobs, "jobs/1");
    let (stale, other, fresh) = (
        jobs.grant("jobs/1"),
        jobs.grant("jobs/2"),
        jobs.grant("jobs/1"),
    );
    assert!(!replace(&jobs, &forged, &other));
    assert!(replace(&jobs, &forged, &fresh));
    // A second repair has read the forged fence too, and its epoch is lower.
    assert!(!replace(&jobs, &forged, &stale));
    for grant in [&late, &stale] {
        assert_eq!(refusal(jobs.write(grant, "")), Reason::EpochSuperseded);
    }
    let next = jobs.grant("jobs/1");
    assert!(jobs.write(&next, "done").unwrap().replayed);
    let lowered = jobs
        .db
        .connection
        .execute("UPDATE epoch_fence SET epoch = 1", []);
    assert!(lowered.unwrap_err().to_string().contains("only rises"));
    jobs.sweep_after(PERIOD_MS);
    assert!(!jobs.knows("jobs/1"));
}
