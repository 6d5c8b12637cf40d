//! Each checker accepts a correct recording and finds the bugs planted in it.

use std::fmt::Debug;
use std::ops::Range;

use epoch_core::{Position, RequestId};
use uuid::Uuid;

use super::*;
use crate::AdmissionKind::{self, Barrier, Write};

fn session(number: u8) -> SessionHash {
    SessionHash([number; 32])
}

fn grant(scope: &str, epoch: u64, request_id: u64) -> LoggedGrant {
    LoggedGrant {
        scope: Scope::parse(scope).unwrap(),
        incarnation: Incarnation(Uuid::from_u128(1)),
        epoch: Epoch::new(epoch).unwrap(),
        session: session(1),
        request_id: RequestId::new(request_id).ok(),
    }
}

fn answer(scope: &str, epoch: u64, id: u64, times: Range<u64>) -> AnsweredGrant {
    AnsweredGrant {
        grant: grant(scope, epoch, id),
        sent: times.start,
        returned: times.end,
    }
}

fn admitted(scope: &str, incarnation: u128, epoch: u64, kind: AdmissionKind) -> AdmittedWrite {
    AdmittedWrite {
        scope: Scope::parse(scope).unwrap(),
        incarnation: Incarnation(Uuid::from_u128(incarnation)),
        epoch: Epoch::new(epoch).unwrap(),
        kind,
    }
}

/// Asserts that `check` accepts `good`, and that it reports `promise` and the bad record when any
/// one of `planted` is appended.
#[track_caller]
fn assert_finds<R: Clone + Debug>(
    suspect: impl Fn(&R) -> Suspect,
    check: impl Fn(&[R]) -> Result<(), Violation>,
    good: &[R],
    promise: &str,
    planted: &[R],
) {
    assert_eq!(check(good), Ok(()));
    for bad in planted {
        let records = [good, std::slice::from_ref(bad)].concat();
        let found = check(&records).expect_err(&format!("{bad:?}"));
        assert_eq!(found.promise, promise, "{found}");
        assert!(found.suspects.contains(&suspect(bad)), "{found}");
    }
}

fn granted(answer: &AnsweredGrant) -> Suspect {
    (&answer.grant).into()
}

#[test]
fn an_epoch_granted_twice_is_found_among_many() {
    let records: Vec<_> = (1..5_000)
        .zip(["a", "b", "c"].into_iter().cycle())
        .map(|(n, scope)| answer(scope, n, n, n * 2..n * 2 + 1))
        .collect();
    let again = answer("a", 3_001, 77_777, 6_002..u64::MAX);
    assert_finds(granted, unique_and_rising, &records, "P1 unique", &[again]);
}

#[test]
fn a_lower_epoch_after_a_higher_one_is_found() {
    let mut after_restore = answer("a", 1, 5, 90..95);
    after_restore.grant.incarnation = Incarnation(Uuid::from_u128(2));
    let good = [
        answer("a", 9, 1, 10..20),
        // This acquire is concurrent with the first, so either order of epochs is correct.
        answer("a", 5, 2, 15..40),
        answer("a", 10, 3, 55..60),
        // A retry gets the same answer.
        answer("a", 10, 3, 65..70),
        answer("b", 1, 4, 70..80),
        after_restore,
    ];
    let planted = [
        answer("a", 8, 6, 21..22),
        // This epoch is too low, even though an acquire with a still lower epoch returned in the
        // meantime.
        answer("a", 7, 6, 45..50),
        // A higher epoch, but of the earlier incarnation.
        answer("a", 99, 6, 96..97),
    ];
    assert_finds(granted, unique_and_rising, &good, "P1 rising", &planted);
    let mut backwards = answer("c", 1, 6, 10..20);
    backwards.returned = 9;
    assert_finds(
        granted,
        unique_and_rising,
        &good,
        "the history",
        &[backwards],
    );
}

#[test]
fn an_answer_that_is_not_in_the_log_is_found() {
    let log = [grant("a", 1, 1), grant("a", 2, 1)];
    let good = [answer("a", 2, 1, 1..2), answer("a", 1, 1, 1..2)];
    let planted = [("a", 3, 1), ("b", 1, 1), ("a", 1, 2)];
    let planted = planted.map(|(scope, epoch, id)| answer(scope, epoch, id, 1..2));
    let check = |answered: &[_]| committed_before_seen(answered, &log);
    assert_finds(granted, check, &good, "P2 committed before seen", &planted);
}

#[test]
fn a_second_grant_for_one_request_is_found() {
    // Request id 0 means no request id, as in a transferred grant.
    let good = [(1, 1), (2, 2), (1, 1), (4, 0), (5, 0)];
    let good = good.map(|(epoch, id)| answer("a", epoch, id, 1..2));
    let planted = [answer("a", 3, 1, 7..8), answer("b", 1, 1, 7..8)];
    assert_finds(granted, exactly_one, &good, "P3 exactly one", &planted);
}

#[test]
fn a_wrong_or_shared_position_is_found() {
    let log = [5, 6].map(|index| AppliedEntry {
        index,
        term: 1,
        leader: 1,
        commands: 2,
    });
    let at = |scope, epoch, leader, index, offset| CommittedGrant {
        grant: grant(scope, epoch, 1),
        position: Position {
            group: 0,
            term: 1,
            leader,
            index,
            offset,
        },
    };
    let good = [
        at("a", 1, 1, 5, 0),
        at("a", 2, 1, 5, 1),
        at("b", 1, 1, 5, 0),
    ];
    let planted = [
        at("c", 1, 1, 7, 0),
        at("c", 1, 1, 6, 2),
        at("c", 1, 2, 6, 1),
        at("a", 3, 1, 5, 0),
    ];
    let check = |grants: &[_]| provenance(grants, &log);
    let suspect = |committed: &CommittedGrant| (&committed.grant).into();
    assert_finds(suspect, check, &good, "P4 provenance", &planted);
}

#[test]
fn a_write_below_a_write_or_a_barrier_is_found() {
    let good = [
        admitted("a", 1, 5, Write),
        admitted("a", 1, 5, Write),
        admitted("b", 1, 9, Barrier),
        admitted("c", 1, 3, Write),
        admitted("c", 2, 1, Write),
    ];
    let planted = [
        admitted("a", 1, 4, Write),
        admitted("a", 1, 4, Barrier),
        admitted("b", 1, 8, Write),
        admitted("c", 1, 99, Write),
    ];
    assert_finds(
        |write| write.into(),
        no_late_write,
        &good,
        "P5 no late write",
        &planted,
    );
}

#[test]
fn a_session_that_expired_early_is_found() {
    let keepalives = [(1, 500), (1, 100), (2, 0)].map(|(index, sent_ms)| KeepaliveAck {
        session: session(index),
        sent_ms,
        ttl_ms: 1_000,
    });
    let expiry = |(index, seen_ms)| ObservedExpiry {
        session: session(index),
        seen_ms,
    };
    let good = [(1, 1_500), (2, 1_000), (3, 0)].map(expiry);
    let planted = [(1, 1_499), (1, 50), (2, 999)].map(expiry);
    let check = |expiries: &[_]| no_early_loss(&keepalives, expiries);
    let suspect = |expiry: &ObservedExpiry| Suspect::Session(expiry.session);
    assert_finds(suspect, check, &good, "P6 no early loss", &planted);
}
