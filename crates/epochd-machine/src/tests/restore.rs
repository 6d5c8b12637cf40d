//! Restoring a state as a new incarnation.

use epoch_core::{Bundle, BundleTerms, Epoch, Incarnation, Scope};
use uuid::Uuid;

use super::consistent::consistent;
use super::keys::{NOW_S, ROOT, old_keys, signed, terms};
use super::load::reloaded;
use super::machine::{TestMachine, empty_state, scope};
use super::scenarios::Scenario;
use super::{CheckResult, named};
use crate::{
    AuditAction, DroppedTokens, NewIncarnation, NewOperator, NewOperatorError,
    PERMISSIONS_OF_ONE_MAX, Permission, Prefix, RestoreError, State, TOKENS_OF_ONE_MAX, TokenHash,
    Verb, Verbs,
};

/// Restores `state` as incarnation `number`, with new keys in a bundle that `signer` signs.
fn restored(state: &State, number: u128, signer: u8, now_ms: u64) -> Result<State, RestoreError> {
    let terms = BundleTerms {
        incarnation: Incarnation(Uuid::from_u128(number)),
        ..terms(state, 1, NOW_S)
    };
    let bundle = Bundle::new(terms, old_keys(&[(1, 250), (2, 251)])).unwrap();
    let restored = state.restored(&NewIncarnation {
        bundle: signed(&bundle, &[signer]),
        now_ms,
        index: 1 << 40,
    });
    Ok(restored?.0)
}

fn next_epoch(state: &State, scope: &Scope) -> Option<Epoch> {
    crate::epoch_rule::next(state.last_epoch(scope), state.now_ms)
}

/// Any state with a bundle can be restored, and no scope's epochs go back.
pub(super) fn check_restore(state: &State) -> CheckResult {
    if state.bundle().is_none() {
        return Ok(());
    }
    let new = named("refused", restored(state, 1 << 100, ROOT, 0))?;
    consistent(&new)?;
    ensure!(named("reload", reloaded(&new))? == new, "a reload differs");
    for (name, row) in state.rows.scopes.iter() {
        let next = next_epoch(&new, name);
        let rises = next.is_none_or(|next| next > row.epoch);
        ensure!(rises, "{name} goes from {row:?} back to {next:?}");
    }
    Ok(())
}

#[test]
fn the_scopes_that_a_closed_session_has_left_get_no_lock_delay() {
    let scenario = Scenario::after(&[
        "at 1000",
        "put-bundle keys=1:1 signed=root",
        "repeat 2..4 raise-format {n}",
        "open s1",
        "repeat 1..5 acquire s1 scope{n} id={n} delay=5s",
        "close s1",
    ]);
    let old = &scenario.machine.state;
    assert!(old.needs_sweep());
    assert_eq!(restored(old, 9, ROOT, 0).unwrap().delays().count(), 0);
}

#[test]
fn sessions_end_and_epochs_records_and_delays_stay() {
    let scenario = Scenario::after(&[
        "at 1000",
        "put-bundle keys=1:1 signed=root",
        "repeat 1..2 open s{n}",
        "acquire s1 plain id=1",
        "acquire s1 delayed id=2 delay=5s",
        "acquire s2 plain id=1 wait=1s",
        "put s1 plain 1000+1 value=kept",
    ]);
    let old = &scenario.machine.state;
    check_restore(old).unwrap();

    // If the restoring clock is behind the backup's time, replicated time does not go back.
    let new = restored(old, 9, ROOT, 999).unwrap();
    assert_eq!(new.now_ms(), 1_000);
    let counts = new.counts();
    assert_eq!((counts.sessions, counts.grants, counts.waits), (0, 0, 0));
    assert!(new.session(&scenario.names.ids["s1"]).is_none());
    let record = new.record(&scope("plain")).unwrap();
    assert_eq!(record.value.as_ref().unwrap().as_bytes(), b"kept");
    assert_eq!(new.delays().count(), 1);
    assert_eq!(new.audit(None, 1).items[0].action, AuditAction::Restore);

    // Once time has passed, only the delayed scope needs a row.
    let later = restored(old, 9, ROOT, 1_001).unwrap();
    assert_eq!((counts.rows, later.counts().rows), (2, 1));
    assert!(next_epoch(&later, &scope("plain")) > old.held(&scope("plain")).map(|held| held.epoch));
}

#[test]
fn a_new_incarnation_is_higher_and_signed_by_the_same_root_key() {
    let state = TestMachine::with_bundle().state;
    let current = state.incarnation().0.as_u128();
    assert!(restored(&state, current + 1, ROOT, 0).is_ok());
    for number in [current, current - 1] {
        assert!(restored(&state, number, ROOT, 0).is_err(), "{number}");
    }
    let by_node = restored(&state, current + 1, 1, 0);
    assert!(matches!(by_node, Err(RestoreError::Untrusted(_))));
    let empty = restored(&empty_state(), current + 1, ROOT, 0);
    assert_eq!(empty.unwrap_err(), RestoreError::Empty);
}

#[test]
fn a_restored_record_keeps_its_owner_and_expires_on_time() {
    let scenario = Scenario::after(&[
        "at 1000",
        "put-bundle signed=root keys=1:1",
        "repeat 2..4 raise-format {n}",
        "open bot principal=bot",
        "acquire bot a id=1",
        "put bot a 1000+1 value=x ttl=5s",
    ]);
    let old = &scenario.machine.state;
    let early = restored(old, 9, ROOT, 5_999).unwrap();
    assert_eq!(early.record(&scope("a")), old.record(&scope("a")));
    assert_eq!(early.record_usage(&"bot".parse().ok()).bytes, 66);
    assert_eq!(
        restored(old, 9, ROOT, 6_000).unwrap().record(&scope("a")),
        None
    );
}

#[test]
fn finished_and_running_attempts_are_remembered() {
    let scenario = Scenario::after(&[
        "at 1000",
        "put-bundle keys=1:1 signed=root",
        "repeat 2..4 raise-format {n}",
        "repeat 1..3 open s{n} task=t{n} attempt={n}",
        "close s2",
    ]);
    let state = restored(&scenario.machine.state, 9, ROOT, 0).unwrap();
    let highest = |name: &str| {
        let task = crate::TaskKey::new(None, &name.parse().unwrap());
        state.highest_attempt(&task).map(u64::from)
    };
    assert_eq!(["t1", "t2", "t3"].map(highest), [None, Some(2), Some(3)]);
}

fn with_operator(
    state: &State,
    name: &str,
    token: u8,
    dropped: DroppedTokens,
) -> Result<State, NewOperatorError> {
    let operator = NewOperator {
        principal: name.parse().unwrap(),
        token: TokenHash([token; 32]),
        dropped,
    };
    let (state, _) = state.with_operator(&operator, 1 << 40)?;
    consistent(&state).unwrap();
    assert!(reloaded(&state).unwrap() == state);
    Ok(state)
}

#[test]
fn operators_tokens_get_free_labels_up_to_the_limit_and_one_record_audits_their_removal() {
    let mut state = TestMachine::with_bundle().state;
    for token in (0..).take(TOKENS_OF_ONE_MAX) {
        state = with_operator(&state, "ops", token, DroppedTokens::None).unwrap();
    }
    let refused = with_operator(&state, "ops", 99, DroppedTokens::None);
    assert_eq!(refused.unwrap_err(), NewOperatorError::TokenLimit);
    let after = with_operator(&state, "ops", 99, DroppedTokens::Operators).unwrap();
    assert_eq!(after.all_tokens().count(), 1);
    assert_eq!(after.last_audited(), state.last_audited() + 3);
}

#[test]
fn a_new_operator_keeps_its_verbs_and_needs_room_for_its_permission() {
    let open = TestMachine::with_bundle().state;
    let mut state = with_operator(&open, "ops", 1, DroppedTokens::None).unwrap();
    let mut permit = |name: &str, prefix: &str| {
        let permission = Permission {
            principal: name.parse().unwrap(),
            prefix: Prefix::parse(prefix).unwrap(),
            verbs: Verbs::new([Verb::Acquire]).unwrap(),
        };
        state.rows.permissions.put(permission.key(), permission);
    };
    permit("worker", "");
    for prefix in 0..PERMISSIONS_OF_ONE_MAX {
        permit("full", &prefix.to_string());
    }
    let refused = with_operator(&state, "full", 2, DroppedTokens::None);
    assert_eq!(refused.unwrap_err(), NewOperatorError::PermissionLimit);
    let state = with_operator(&state, "worker", 2, DroppedTokens::None).unwrap();
    let worker = "worker".parse().unwrap();
    let verbs = state.permissions_of(&worker).next().unwrap().verbs;
    assert_eq!(verbs.to_string(), "acquire,read,revoke,operate");
}
