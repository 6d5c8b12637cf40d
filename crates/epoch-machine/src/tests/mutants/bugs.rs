//! The planted bugs. Each function's name says what the faulty state machine does.

use std::sync::Arc;

use epoch_core::{Epoch, RequestId};

use super::Mutation;
use crate::rows::Row;
use crate::tests::oracle::remove_admin_rows;
use crate::{
    AdminKey, AdminRow, Command, Event, GrantEventKind, Offer, Outcome, Record, Refusal, Retired,
    Verb, WaitEnd,
};

pub(super) fn grants_the_last_epoch_again(step: &mut Mutation<'_>) {
    step.apply();
    for (epoch, name) in step.state.free.clone() {
        let lower = Epoch::new(epoch.get() - 1).unwrap();
        step.state.put_row(&name, Row::free(lower));
    }
}

pub(super) fn drops_free_rows_too_early(step: &mut Mutation<'_>) {
    step.apply();
    for (_, name) in std::mem::take(&mut step.state.free) {
        step.state.rows.remove_scope(&name);
    }
}

pub(super) fn leaves_the_time_out_of_epochs(step: &mut Mutation<'_>) {
    step.batch.wall_ms = Some(1);
    step.apply();
}

pub(super) fn grants_without_knowing_the_time(step: &mut Mutation<'_>) {
    step.batch.wall_ms.get_or_insert(step.state.now_ms());
    step.apply();
}

pub(super) fn answers_with_a_grant_that_is_not_in_the_log(step: &mut Mutation<'_>) {
    step.apply_and_edit(|_, _, outcome| {
        if let Outcome::Granted { grant, new: false } = outcome {
            let other = grant.request_id.map_or(0, RequestId::get) + 1_000_000;
            grant.request_id = RequestId::new(other).ok();
        }
    });
}

pub(super) fn forgets_spent_request_ids(step: &mut Mutation<'_>) {
    step.apply();
    for id in step.state.rows.spent().clone().keys() {
        step.state.rows.remove_spent(*id);
    }
}

pub(super) fn reports_the_previous_log_index(step: &mut Mutation<'_>) {
    step.apply_and_edit(|_, _, outcome| {
        if let Outcome::Granted { grant, .. } = outcome {
            grant.position.index -= 1;
        }
    });
}

pub(super) fn accepts_batches_of_any_leader(step: &mut Mutation<'_>) {
    step.batch.leadership = step.entry.leadership;
    step.apply();
}

pub(super) fn follows_a_clock_that_steps_back(step: &mut Mutation<'_>) {
    step.apply();
    step.state.now_ms = step.batch.wall_ms.unwrap_or(0);
}

pub(super) fn changes_the_state_on_a_refusal(step: &mut Mutation<'_>) {
    step.apply_and_edit(|state, _, outcome| {
        state.now_ms += u64::from(matches!(outcome, Outcome::Refused(_)));
    });
}

pub(super) fn leaves_an_ended_grant_in_the_index(step: &mut Mutation<'_>) {
    step.apply();
    step.state.bound.extend(step.before.bound.clone());
}

pub(super) fn keeps_the_old_digest_after_a_transfer(step: &mut Mutation<'_>) {
    step.apply();
    for event in &step.events {
        if let Event::Grant(grant) = event
            && grant.kind == GrantEventKind::Transferred
            && let Some((_, session)) = &grant.who
            && let Some(mut row) = step.state.session(session).cloned()
            && let Some(old) = step.before.session(session)
        {
            row.digest = old.digest;
            step.state.rows.put_session(session.into(), row);
        }
    }
}

/// Swaps the first and last waiter of each queue while the entry is applied.
pub(super) fn serves_the_last_waiter_first(step: &mut Mutation<'_>) {
    let ends = step.before.queue_lengths.keys().filter_map(|name| {
        let mut queue = step.before.queue(name).map(|(place, _)| place.clone());
        Some([queue.next()?, queue.last()?])
    });
    let ends: Vec<_> = ends.collect();
    let swap = |step: &mut Mutation<'_>| {
        for [first, last] in &ends {
            let moves = [(first, last), (last, first)].map(|(from, to)| {
                let wait = step.state.rows.waits().get(from).cloned();
                step.state.remove_wait(from);
                Some((to.clone(), wait?))
            });
            for (to, wait) in moves.into_iter().flatten() {
                step.state.add_wait(to, wait);
            }
        }
    };
    swap(step);
    step.apply();
    swap(step);
}

pub(super) fn reports_a_granted_wait_as_cancelled(step: &mut Mutation<'_>) {
    step.apply();
    for event in &mut step.events {
        if let Event::WaitEnded { end, .. } = event
            && *end == WaitEnd::Granted
        {
            *end = WaitEnd::Cancelled;
        }
    }
}

pub(super) fn keeps_the_waits_of_ended_sessions(step: &mut Mutation<'_>) {
    step.apply();
    for (place, wait) in step.before.rows.waits() {
        if !step.state.has(wait.session) {
            step.state.add_wait(place.clone(), wait.clone());
        }
    }
}

pub(super) fn queues_a_retry_again(step: &mut Mutation<'_>) {
    let (waiting, index) = (step.state.waiting.clone(), step.entry.index);
    step.apply_and_edit(|state, command, outcome| {
        if let Command::Acquire {
            session,
            request_id,
            ..
        } = command
            && *outcome == Outcome::Waiting
            && let Some(mut place) = waiting.get(&(session.into(), *request_id)).cloned()
            && let Some(wait) = state.rows.waits().get(&place).cloned()
        {
            place.index = index;
            state.add_wait(place, wait);
        }
    });
}

pub(super) fn ignores_lock_delays(step: &mut Mutation<'_>) {
    step.apply();
    for name in step.state.delayed.clone() {
        if step.state.queue_length(&name) == 0 {
            let epoch = step.state.rows.scopes()[&name].epoch;
            step.state.put_row(&name, Row::free(epoch));
            step.events.retain(
                |event| !matches!(event, Event::DelayBegun { scope, .. } if *scope == name),
            );
        }
    }
}

pub(super) fn lets_an_old_holder_write(step: &mut Mutation<'_>) {
    step.apply_and_edit(|state, command, outcome| {
        if let Command::WriteRecord {
            scope,
            epoch,
            value: value @ Some(_),
            intent: None,
            expected_revision: None,
            ..
        } = command
            && matches!(outcome, Outcome::Refused(Refusal::Superseded { .. }))
        {
            let old = state.record(scope).cloned();
            let revision = old.as_ref().map_or(state.now_ms << 10, |old| old.revision) + 1;
            let record = Record {
                revision,
                value: value.clone(),
                epoch: *epoch,
                intents: old.map_or_else(Arc::default, |old| old.intents),
            };
            state.put_record(scope.shared(), record);
            *outcome = Outcome::RecordWritten {
                revision,
                had_effect: true,
                replayed: false,
            };
        }
    });
}

pub(super) fn executes_an_intent_again(step: &mut Mutation<'_>) {
    step.apply_and_edit(|state, command, outcome| {
        if let Command::WriteRecord { scope, value, .. } = command
            && let Outcome::RecordWritten {
                revision, replayed, ..
            } = outcome
            && *replayed
            && let Some(mut record) = state.record(scope).cloned()
        {
            record.revision += 1;
            record.value.clone_from(value);
            (*revision, *replayed) = (record.revision, false);
            state.put_record(scope.shared(), record);
        }
    });
}

pub(super) fn forgets_an_intent(step: &mut Mutation<'_>) {
    step.apply();
    for (name, mut record) in step.state.rows.records().clone() {
        record.intents = record.intents.iter().skip(1).copied().collect();
        step.state.put_record(name, record);
    }
}

pub(super) fn opens_sessions_for_another_principal(step: &mut Mutation<'_>) {
    let mut permissions = step.state.permissions(None, 100).permissions.into_iter();
    let other = permissions.find(|permission| permission.verbs.has(Verb::Acquire));
    for command in &mut step.batch.commands {
        if let Command::Open { principal, .. } = command
            && principal.is_some()
        {
            *principal = other.as_ref().map(|other| other.principal.clone());
        }
    }
    step.apply();
}

/// Hides the matching rows from the entry, unless one of its commands `edits` them.
fn apply_without(
    step: &mut Mutation<'_>,
    rows: fn(&AdminRow) -> bool,
    edits: fn(&Command) -> bool,
) {
    if step.batch.commands.iter().any(edits) {
        return step.apply();
    }
    let hidden = remove_admin_rows(step.state, rows);
    step.apply();
    for row in hidden {
        step.state.rows.put_admin(row);
    }
}

pub(super) fn ignores_permissions(step: &mut Mutation<'_>) {
    use Command::{GrantPermission, RevokePermission};
    apply_without(
        step,
        |row| matches!(row, AdminRow::Permission(_)),
        |command| matches!(command, GrantPermission { .. } | RevokePermission { .. }),
    );
}

pub(super) fn ignores_limits(step: &mut Mutation<'_>) {
    apply_without(
        step,
        |row| matches!(row, AdminRow::Limits { .. }),
        |command| matches!(command, Command::SetLimits { .. }),
    );
}

pub(super) fn drops_an_audit_record(step: &mut Mutation<'_>) {
    step.apply();
    if let Some((_, before)) = step.before.audit_numbers()
        && let Some((_, newest)) = step.state.audit_numbers()
        && newest > before
    {
        step.state.rows.remove_admin(&AdminKey::Audit(newest));
    }
}

pub(super) fn accepts_a_bundle_with_too_few_signatures(step: &mut Mutation<'_>) {
    step.apply_and_edit(|state, command, outcome| {
        if let Command::PutBundle { bundle, .. } = command
            && *outcome == Outcome::Refused(Refusal::BundleInvalid)
            && let Some(due) = state.due_bundle(bundle.bundle().terms().issued_at_s)
            && due == *bundle.bundle()
        {
            state.add_admin(AdminRow::Bundle(Arc::clone(bundle)));
            *outcome = Outcome::BundlePut;
        }
    });
}

pub(super) fn accepts_keys_that_were_not_requested(step: &mut Mutation<'_>) {
    step.apply();
    let state = step.state.clone();
    for offer in state.offers().cloned() {
        let nodes = state.bundle().unwrap().bundle().nodes();
        if nodes.contains(&offer.node) && !state.is_rotation_wanted(offer.node) {
            let endorsed = true;
            let row = AdminRow::Offer(Offer { endorsed, ..offer });
            step.state.add_admin(row);
        }
    }
}

pub(super) fn forgets_requested_rotations(step: &mut Mutation<'_>) {
    step.apply();
    remove_admin_rows(step.state, |row| matches!(row, AdminRow::Rotation(_)));
}

pub(super) fn retires_a_key_that_is_needed(step: &mut Mutation<'_>) {
    step.apply_and_edit(|state, command, outcome| {
        if let Command::RetireKey { kid, .. } = command
            && *outcome == Outcome::Refused(Refusal::LastKey)
        {
            let (kid, time_ms) = (*kid, state.now_ms());
            state.add_admin(AdminRow::Retired(Retired { kid, time_ms }));
            *outcome = Outcome::KeyRetired { retired: true };
        }
    });
}

pub(super) fn forgets_retired_keys(step: &mut Mutation<'_>) {
    step.apply();
    remove_admin_rows(step.state, |row| matches!(row, AdminRow::Retired(_)));
}

pub(super) fn loses_the_start_of_the_chain(step: &mut Mutation<'_>) {
    step.apply();
    let chain: Vec<_> = step.state.bundle_keys().collect();
    if chain.len() > 2 {
        step.state.rows.remove_admin(&chain[0]);
    }
}
