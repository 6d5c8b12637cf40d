//! These tests cover the command that both opens a session and acquires a scope.

use epoch_core::{Holder, OpenId, RequestId, SessionId};
use uuid::Uuid;

use super::golden::{assert_command_since, attempt, grant_terms};
use super::machine::{TestMachine, WALL_MS, principal, scope, verbs};
use crate::commands::{GrantPermission, Open, OpenAndAcquire, RaiseFormat};
use crate::{FIRST_SENT_WITHIN_MS, Format, GrantTerms, IssuedGrant, Outcome, Permission, Ttl};

fn machine() -> TestMachine {
    let mut machine = TestMachine::new();
    for to in [Format::SECOND, Format::THIRD, Format::FOURTH] {
        machine.one(RaiseFormat { by: None, to }.into());
    }
    machine
}

fn call(open_id: u128, name: &str) -> OpenAndAcquire {
    OpenAndAcquire {
        open: Open {
            open_id: OpenId(Uuid::from_u128(open_id)),
            holder: Holder::parse("agent").unwrap(),
            ttl: Ttl::from_ms(10_000).unwrap(),
            stall_limit: None,
            principal: None,
            holder_key: None,
            attempt: None,
        },
        wanted: scope(name).into(),
        request_id: RequestId::new(1).unwrap(),
        terms: GrantTerms::default(),
        first_sent_ms: WALL_MS,
    }
}

fn send(machine: &mut TestMachine, call: &OpenAndAcquire) -> (SessionId, Option<IssuedGrant>) {
    match machine.one(call.clone().into()) {
        Outcome::OpenedAndAcquired { session, grant, .. } => (session, grant.map(|grant| *grant)),
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_stored_form_never_changes() {
    let command = OpenAndAcquire {
        terms: grant_terms(),
        ..call(7, "a")
    };
    assert_command_since(
        Format::FOURTH,
        command,
        "22398202360a1c0a100000000000000000000000000000000712056167656e7418904e1201611801\
         220a088827120572756e20372880a0f1c2b134",
    );
}

#[test]
fn a_retry_and_an_ordinary_acquire_get_the_same_session_and_grant() {
    let mut machine = machine();
    let (session, grant) = send(&mut machine, &call(1, "a"));
    assert_eq!(grant, Some(machine.acquire("a", session, 1)));
    for later_ms in [0, 2 * FIRST_SENT_WITHIN_MS] {
        machine.wall_ms += later_ms;
        assert_eq!(send(&mut machine, &call(1, "a")), (session, grant.clone()));
    }
    assert_eq!(machine.state.counts().sessions, 1);
}

#[test]
fn a_held_scope_leaves_the_session_open_and_its_request_id_unused() {
    let mut machine = machine();
    let (holder, _) = send(&mut machine, &call(1, "a"));
    let (session, grant) = send(&mut machine, &call(2, "a"));
    assert_eq!(grant, None);
    machine.close(holder);
    assert_eq!(send(&mut machine, &call(2, "a")), (session, None));
    machine.acquire("a", session, 1);
}

#[test]
fn copies_that_arrive_after_the_close_acquire_nothing_however_late() {
    for late_ms in [0, FIRST_SENT_WITHIN_MS, FIRST_SENT_WITHIN_MS + 1] {
        let mut machine = machine();
        let (session, _) = send(&mut machine, &call(1, "a"));
        machine.close(session);
        machine.wall_ms += late_ms;
        for _ in 0..2 {
            assert_eq!(send(&mut machine, &call(1, "a")).1, None, "{late_ms}");
        }
        let is_remembered = machine.state.rows.recent_opens.keys().count() == 1;
        assert_eq!(is_remembered, late_ms <= FIRST_SENT_WITHIN_MS);
    }
}

#[test]
fn a_call_that_cannot_be_remembered_only_opens() {
    let mut machine = machine();
    for first_sent_ms in [1, WALL_MS + FIRST_SENT_WITHIN_MS + 1, u64::MAX] {
        let skewed = OpenAndAcquire {
            first_sent_ms,
            ..call(9, "a")
        };
        assert_eq!(send(&mut machine, &skewed).1, None);
    }
    let granted = [1, 2, 3, 4, 5].map(|id| {
        let (_, grant) = send(&mut machine, &call(id, &format!("s{id}")));
        grant.is_some()
    });
    assert_eq!(granted, [true, true, true, true, false]);
}

#[test]
fn no_scope_is_acquired_without_the_time_or_the_permission() {
    let mut machine = machine();
    machine.knows_time = false;
    assert_eq!(send(&mut machine, &call(1, "own/a")).1, None);
    machine.knows_time = true;
    for (by, prefix, allowed) in [(None, "", "operate"), (Some("agent"), "own/", "acquire")] {
        let permission = Permission {
            principal: principal("agent"),
            prefix: crate::Prefix::parse(prefix).unwrap(),
            verbs: verbs(allowed),
        };
        let by = by.map(principal);
        machine.one(GrantPermission { by, permission }.into());
    }
    for (id, name, is_granted) in [(2, "own/a", true), (3, "other/a", false)] {
        let mut call = call(id, name);
        call.open.principal = Some(principal("agent"));
        assert_eq!(send(&mut machine, &call).1.is_some(), is_granted, "{name}");
    }
}

#[test]
fn a_higher_attempt_gets_the_scope_of_the_one_that_it_replaces() {
    let mut machine = machine();
    let calls = [1, 2].map(|number| {
        let mut call = call(number.into(), "a");
        call.open.attempt = Some(attempt("t", number));
        call
    });
    let [first, second] = calls
        .each_ref()
        .map(|call| send(&mut machine, call).1.unwrap().epoch);
    assert!(second > first);
    let late = machine.one(calls[0].clone().into());
    assert!(matches!(late, Outcome::Refused(_)), "{late:?}");
}
