//! These tests plant bugs around `apply`. The random run must find each bug, by the expected check.

mod bugs;

use super::random::Workload;
use super::run::RandomRun;
use crate::{
    Applied, Batch, Command, CommandError, EntryId, ForeignLeadership, Outcome, State, StateEvent,
};
use crate::{GrantEventKind, WaitEnd, apply};

/// One log entry, handed to a planted bug. The bug calls [`Self::apply`] once.
struct Mutation<'a> {
    before: State,
    state: &'a mut State,
    entry: EntryId,
    batch: Batch,
    outcomes: Vec<Outcome>,
    events: Vec<StateEvent>,
    is_foreign: bool,
}

impl Mutation<'_> {
    fn apply(&mut self) {
        match apply(self.state, self.entry, &self.batch) {
            Ok(applied) => (self.outcomes, self.events) = (applied.outcomes, applied.events),
            Err(ForeignLeadership) => self.is_foreign = true,
        }
    }

    /// Applies the entry, then lets `bug` change the state and each command's outcome.
    fn apply_and_edit(&mut self, bug: impl Fn(&mut State, &Command, &mut Outcome)) {
        self.apply();
        for (command, outcome) in self.batch.commands.iter().zip(&mut self.outcomes) {
            bug(self.state, command, outcome);
        }
    }
}

/// Searches from `first_seed` until a run fails. The error must start with one of `checks`.
#[track_caller]
fn assert_found(
    (workload, first_seed): (Workload, u64),
    checks: &[&str],
    bug: impl Fn(&mut Mutation<'_>),
) {
    let planted = |state: &mut State, entry, batch: &Batch| {
        let mut step = Mutation {
            before: state.clone(),
            state,
            entry,
            batch: batch.clone(),
            outcomes: Vec::new(),
            events: Vec::new(),
            is_foreign: false,
        };
        bug(&mut step);
        if step.is_foreign {
            *step.state = step.before;
            return Err(ForeignLeadership);
        }
        let outcomes = step.outcomes;
        let events = step.events;
        Ok(Applied { outcomes, events })
    };
    let found = (first_seed..first_seed + 200).find_map(|seed| {
        let result = RandomRun::new(seed, workload, &planted).run(300);
        result.err().map(|why| (seed, why))
    });
    let (seed, why) = found.expect("the planted bug was not found");
    println!("found with seed {seed}: {why}");
    assert!(checks.iter().any(|check| why.starts_with(check)), "{why}");
}

/// Generates one test for each row of a table. A row gives the bug, the workload and first seed,
/// and the checks that may find the bug. The seed only shortens the search for a bug that shows
/// rarely; a passing test prints it.
macro_rules! mutants {
    ($($bug:ident: $workload:ident, $seed:literal, $checks:expr;)*) => {$(
        #[test]
        fn $bug() {
            assert_found((Workload::$workload, $seed), &$checks, bugs::$bug);
        }
    )*};
}

mutants! {
    grants_the_last_epoch_again: CLIENTS, 1, ["P1"];
    drops_free_rows_too_early: CLIENTS, 1, ["P1"];
    leaves_the_time_out_of_epochs: CLIENTS, 1, ["P1"];
    grants_without_knowing_the_time: CLIENTS, 11, ["P1"];
    answers_with_a_grant_that_is_not_in_the_log: CLIENTS, 9, ["P2", "P1 unique"];
    forgets_spent_request_ids: CLIENTS, 1, ["P3"];
    reports_the_previous_log_index: CLIENTS, 1, ["P4"];
    accepts_batches_of_any_leader: CLIENTS, 1, ["foreign batch"];
    follows_a_clock_that_steps_back: CLIENTS, 1, ["time"];
    changes_the_state_on_a_refusal: CLIENTS, 1, ["no-op"];
    leaves_an_ended_grant_in_the_index: CLIENTS, 1, ["state"];
    keeps_the_old_digest_after_a_transfer: CLIENTS, 1, ["state"];

    serves_the_last_waiter_first: CLIENTS, 1, ["events: granted out of turn"];
    passes_over_the_waits_for_sets: SETS, 1, ["events: granted out of turn", "events: a wanted scope is idle"];
    removes_a_set_that_has_waits: SETS, 1, ["state"];
    reports_a_granted_wait_as_cancelled: CLIENTS, 1, ["events"];
    keeps_the_waits_of_ended_sessions: CLIENTS, 1, ["events", "state"];
    queues_a_retry_again: CLIENTS, 1, ["no-op", "events", "state"];
    ignores_lock_delays: CLIENTS, 1, ["events"];

    lets_an_old_holder_write: CLIENTS, 1, ["records"];
    executes_an_intent_again: CLIENTS, 15, ["records"];
    forgets_an_intent: CLIENTS, 1, ["records"];
    ignores_a_records_ttl: NEWEST, 1, ["records"];
    applies_an_overtaken_write: NEWEST, 1, ["records"];
    expires_a_record_under_its_holder: NEWEST, 1, ["records"];

    opens_sessions_for_another_principal: OPERATORS, 1, ["permissions"];
    ignores_permissions: OPERATORS, 1, ["permissions", "state"];
    ignores_limits: PRINCIPALS, 6, ["permissions"];
    drops_an_audit_record: OPERATORS, 1, ["audit"];

    accepts_a_bundle_with_too_few_signatures: OPERATORS, 10, ["trust"];
    accepts_keys_that_were_not_requested: OPERATORS, 1, ["trust"];
    forgets_requested_rotations: OPERATORS, 1, ["trust"];
    retires_a_key_that_is_needed: OPERATORS, 6, ["trust"];
    forgets_retired_keys: OPERATORS, 2, ["trust"];
    loses_the_start_of_the_chain: OPERATORS, 8, ["trust", "state"];
}

/// Generates, for each pattern, a function that tests whether a value matches it.
macro_rules! matchers {
    ($($pattern:pat $(if $guard:expr)?),* $(,)?) => {
        &[$(|value| matches!(value, $pattern $(if $guard)?)),*]
    };
}

type Matchers<T> = &'static [fn(&T) -> bool];

/// Plants `forget` after each kind of outcome that changes a row.
fn assert_found_after_each_change(check: &str, forget: fn(&mut State, &State)) {
    let of_clients: Matchers<Outcome> = matchers![
        Outcome::Opened { new: true, .. },
        Outcome::Closed { closed: true, .. },
        Outcome::Granted { new: true, .. },
        Outcome::Released { released: true },
        Outcome::Waiting,
        Outcome::WaitCancelled {
            cancelled: true,
            ..
        },
        Outcome::Transferred { new: true, .. },
        Outcome::RecordWritten {
            had_effect: true,
            replayed: false,
            ..
        },
        Outcome::DelayEnded { ended: true },
    ];
    let of_operators: Matchers<Command> = matchers![
        Command::GrantPermission(_),
        Command::RevokePermission(_),
        Command::AddToken(_),
        Command::RemoveToken(_),
        Command::SetLimits(_),
        Command::PutBundle(_),
        Command::OfferKey(_),
        Command::RotateKeys(_),
        Command::RetireKey(_),
        Command::PutStatement(_),
    ];
    let plant = |workload, after: &dyn Fn(&Command, &Outcome) -> bool| {
        assert_found((workload, 1), &[check], |step| {
            step.apply();
            let mut results = step.batch.commands.iter().zip(&step.outcomes);
            if results.any(|(command, outcome)| after(command, outcome)) {
                forget(step.state, &step.before);
            }
        });
    };
    for kind in of_clients {
        plant(Workload::CLIENTS, &|_, outcome| kind(outcome));
    }
    let changed = |outcome: &Outcome| {
        matches!(
            outcome,
            Outcome::Done { changed: true } | Outcome::RotationWanted { .. }
        )
    };
    for kind in of_operators {
        plant(Workload::OPERATORS, &|command, outcome| {
            kind(command) && changed(outcome)
        });
    }
    // When an operator's command is refused, only the audit log changes.
    plant(Workload::OPERATORS, &|_, outcome| {
        *outcome == Outcome::Refused(CommandError::FirstOperator)
    });
}

#[test]
fn leaves_a_change_out_of_the_hash() {
    assert_found_after_each_change("hash", |state, before| {
        let missed = state.rows.sum().wrapping_sub(before.rows.sum());
        state.rows.scopes.sum = state.rows.scopes.sum.wrapping_sub(missed);
    });
}

#[test]
fn leaves_a_change_out_of_the_state_cache() {
    assert_found_after_each_change("changes", |state, before| {
        state.rows.keep_changes_of(&before.rows);
    });
}

#[test]
fn leaves_a_change_out_of_a_principals_usage() {
    let kinds: Matchers<StateEvent> = matchers![
        StateEvent::Grant(grant) if grant.kind == GrantEventKind::Granted,
        StateEvent::Grant(grant) if grant.kind == GrantEventKind::Transferred,
        StateEvent::WaitEnded { end: WaitEnd::Cancelled, .. },
        StateEvent::SessionEnded { .. },
    ];
    for kind in kinds {
        assert_found((Workload::PRINCIPALS, 1), &["state: usage"], |step| {
            step.apply();
            if step.events.iter().any(kind) {
                step.state.rows.sessions.index.usage =
                    step.before.rows.sessions.index.usage.clone();
            }
        });
    }
}

#[test]
fn drops_or_repeats_an_event() {
    let kinds: Matchers<StateEvent> = matchers![
        StateEvent::Grant(_),
        StateEvent::WaitBegun { .. },
        StateEvent::WaitEnded { .. },
        StateEvent::DelayBegun { .. },
        StateEvent::DelayEnded { .. },
        StateEvent::SessionEnded { .. },
    ];
    for (kind, copies) in kinds.iter().flat_map(|kind| [(kind, 0), (kind, 2)]) {
        // Without its event, a new wait looks like a retry that changed the state.
        assert_found((Workload::CLIENTS, 1), &["events", "no-op"], |step| {
            step.apply();
            if let Some(at) = step.events.iter().position(kind) {
                let replacement = vec![step.events[at].clone(); copies];
                step.events.splice(at..=at, replacement);
            }
        });
    }
}

#[test]
fn a_finished_attempt_is_forgotten_at_once() {
    assert_found((Workload::ATTEMPTS, 0), &["tasks"], |step| {
        step.apply();
        for task in step.state.rows.tasks.keys().cloned().collect::<Vec<_>>() {
            step.state.rows.tasks.remove(&task);
        }
    });
}
