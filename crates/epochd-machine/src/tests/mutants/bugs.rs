//! The planted bugs. Each function's name says what the faulty state machine does.

use std::sync::Arc;

use epoch_core::{Epoch, RequestId};

use super::Mutation;
use crate::commands::{Acquire, Open, PutBundle, RetireKey, WriteRecord};
use crate::{
    Command, CommandError, GrantEventKind, LockDelay, Outcome, RowKind, ScopeRecord, ScopeRow,
    StateEvent, Table, Tables, Verb, WaitEnd,
};

pub(super) fn grants_the_last_epoch_again(step: &mut Mutation<'_>) {
    step.apply();
    for (epoch, name) in step.state.rows.scopes.index.free.clone().iter() {
        let lower = Epoch::new(epoch.get() - 1).unwrap();
        step.state
            .put_scope(name, ScopeRow::free(lower, LockDelay::default()));
    }
}

pub(super) fn drops_free_rows_too_early(step: &mut Mutation<'_>) {
    step.apply();
    for (_, name) in step.state.rows.scopes.index.free.clone().iter() {
        step.state.rows.scopes.remove(name);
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
    for (session, _) in step.state.rows.spent.clone().keys() {
        step.state
            .count_in_session(*session, |owned| owned.spent = 0);
    }
    clear(&mut step.state.rows.spent);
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
    for grant in step.before.rows.scopes.index.grants.iter() {
        step.state.rows.scopes.index.grants.insert(grant.clone());
    }
}

pub(super) fn keeps_the_old_digest_after_a_transfer(step: &mut Mutation<'_>) {
    step.apply();
    for event in &step.events {
        if let StateEvent::Grant(grant) = event
            && grant.kind == GrantEventKind::Transferred
            && let Some((_, session)) = &grant.who
            && let Some(old) = step.before.session(session)
        {
            step.state
                .count_in_session(session.into(), |owned| owned.digest = old.owned.digest);
        }
    }
}

/// Swaps the first and last waiter of each queue while the entry is applied.
pub(super) fn serves_the_last_waiter_first(step: &mut Mutation<'_>) {
    let ends = step.before.rows.scopes.keys().filter_map(|name| {
        let mut queue = step.before.queue(name).map(|(place, _)| place.clone());
        Some([queue.next()?, queue.last()?])
    });
    let ends: Vec<_> = ends.collect();
    let swap = |step: &mut Mutation<'_>| {
        for [first, last] in &ends {
            let moves = [(first, last), (last, first)].map(|(from, to)| {
                let wait = step.state.rows.waits.get(from)?.clone();
                step.state.remove_wait(wait.session, wait.request_id);
                Some((to.clone(), wait))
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

/// Hides the waits for sets while the entry is applied, as a handover would that looks only at the
/// scope's own queue.
pub(super) fn passes_over_the_waits_for_sets(step: &mut Mutation<'_>) {
    step.state.rows.set_members.index = crate::SetsByScope::default();
    step.apply();
    let members = &mut step.state.rows.set_members;
    for key in members.keys().cloned().collect::<Vec<_>>() {
        members.put(key, crate::SetMemberRow);
    }
}

pub(super) fn removes_a_set_that_has_waits(step: &mut Mutation<'_>) {
    step.apply();
    for id in step.state.rows.sets.keys().copied().collect::<Vec<_>>() {
        step.state.set_idle_since(id, Some(0));
    }
}

pub(super) fn reports_a_granted_wait_as_cancelled(step: &mut Mutation<'_>) {
    step.apply();
    for event in &mut step.events {
        if let StateEvent::WaitEnded { end, .. } = event
            && *end == WaitEnd::Granted
        {
            *end = WaitEnd::Cancelled;
        }
    }
}

pub(super) fn keeps_the_waits_of_ended_sessions(step: &mut Mutation<'_>) {
    step.apply();
    for (place, wait) in step.before.rows.waits.iter() {
        if !step.state.has(wait.session) {
            step.state.add_wait(place.clone(), wait.clone());
        }
    }
}

pub(super) fn queues_a_retry_again(step: &mut Mutation<'_>) {
    let waiting = step.state.rows.waits.index.by_request.clone();
    let index = step.entry.index;
    step.apply_and_edit(|state, command, outcome| {
        if let Command::Acquire(Acquire {
            session,
            request_id,
            ..
        }) = command
            && *outcome == Outcome::Waiting
            && let Some(mut place) = waiting.get(&(session.into(), *request_id)).cloned()
            && let Some(wait) = state.rows.waits.get(&place).cloned()
        {
            place.index = index;
            state.add_wait(place, wait);
        }
    });
}

pub(super) fn ignores_lock_delays(step: &mut Mutation<'_>) {
    step.apply();
    for (name, epoch, _) in step.state.delays().collect::<Vec<_>>() {
        if step.state.queue_length(&name) == 0 {
            step.state
                .put_scope(&name, ScopeRow::free(epoch, LockDelay::default()));
            step.events.retain(
                |event| !matches!(event, StateEvent::DelayBegun { scope, .. } if *scope == name),
            );
        }
    }
}

pub(super) fn lets_an_old_holder_write(step: &mut Mutation<'_>) {
    step.apply_and_edit(|state, command, outcome| {
        if let Command::WriteRecord(WriteRecord {
            scope,
            epoch,
            value: value @ Some(_),
            intent: None,
            expected_revision: None,
            ..
        }) = command
            && matches!(outcome, Outcome::Refused(CommandError::Superseded { .. }))
        {
            let old = state.record(scope).cloned();
            let revision = old
                .as_ref()
                .map_or(state.now_ms << 10, |old| old.revision.get())
                + 1;
            let record = ScopeRecord {
                revision: Epoch::new(revision).unwrap(),
                value: value.clone(),
                epoch: *epoch,
                intents: old.map_or_else(Arc::default, |old| old.intents),
                owner: None,
                expires_ms: None,
                postponed_to_ms: None,
                kept_for: None,
                older: None,
            };
            state.rows.records.put(scope.clone(), record);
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
        if let Command::WriteRecord(WriteRecord { scope, value, .. }) = command
            && let Outcome::RecordWritten {
                revision, replayed, ..
            } = outcome
            && *replayed
            && let Some(mut record) = state.record(scope).cloned()
        {
            record.revision = Epoch::new(record.revision.get() + 1).unwrap();
            record.value.clone_from(value);
            *revision = record.revision.get();
            *replayed = false;
            state.rows.records.put(scope.clone(), record);
        }
    });
}

pub(super) fn ignores_a_records_ttl(step: &mut Mutation<'_>) {
    for command in &mut step.batch.commands {
        if let Command::WriteRecord(write) = command {
            write.ttl = None;
        }
    }
    step.apply();
}

pub(super) fn applies_an_overtaken_write(step: &mut Mutation<'_>) {
    for command in &mut step.batch.commands {
        if let Command::WriteRecord(write) = command
            && let Some(id) = write.request_id
            && let Err(_overtaken) = step.state.check_write_order(&write.scope, write.epoch, id)
        {
            write.request_id = None;
        }
    }
    step.apply();
}

pub(super) fn expires_a_record_under_its_holder(step: &mut Mutation<'_>) {
    step.apply();
    for (name, record) in step.state.rows.records.clone().iter() {
        if record.postponed_to_ms.is_some() {
            step.state.rows.records.remove(name);
        }
    }
}

pub(super) fn forgets_an_intent(step: &mut Mutation<'_>) {
    step.apply();
    for (name, record) in step.state.rows.records.clone().iter() {
        let name = name.clone();
        let mut record = record.clone();
        record.intents = record.intents.iter().skip(1).copied().collect();
        step.state.rows.records.put(name, record);
    }
}

pub(super) fn opens_sessions_for_another_principal(step: &mut Mutation<'_>) {
    let mut permissions = step.state.permissions(None, 100).items.into_iter();
    let other = permissions.find(|permission| permission.verbs.has(Verb::Acquire));
    for command in &mut step.batch.commands {
        if let Command::Open(Open { principal, .. }) = command
            && principal.is_some()
        {
            *principal = other.as_ref().map(|other| other.principal.clone());
        }
    }
    step.apply();
}

/// Applies the entry as if `table` were empty, unless `edits` is true for one of the entry's
/// commands.
fn apply_without<R: RowKind>(
    step: &mut Mutation<'_>,
    table: fn(&mut Tables) -> &mut Table<R>,
    edits: fn(&Command) -> bool,
) {
    if step.batch.commands.iter().any(edits) {
        return step.apply();
    }
    let empty = Table::new(step.state.cluster_id);
    let hidden = std::mem::replace(table(&mut step.state.rows), empty);
    step.apply();
    *table(&mut step.state.rows) = hidden;
}

fn clear<R: RowKind>(table: &mut Table<R>) {
    for key in table.clone().keys() {
        table.remove(key);
    }
}

pub(super) fn ignores_permissions(step: &mut Mutation<'_>) {
    let edits = |command: &Command| {
        matches!(
            command,
            Command::GrantPermission(_) | Command::RevokePermission(_)
        )
    };
    apply_without(step, |rows| &mut rows.permissions, edits);
}

pub(super) fn ignores_limits(step: &mut Mutation<'_>) {
    let edits = |command: &Command| matches!(command, Command::SetLimits(_));
    apply_without(step, |rows| &mut rows.limits, edits);
}

pub(super) fn drops_an_audit_record(step: &mut Mutation<'_>) {
    step.apply();
    if let Some(before) = step.before.rows.audit.last().map(|(number, _)| *number)
        && let Some(newest) = step.state.rows.audit.last().map(|(number, _)| *number)
        && newest > before
    {
        step.state.rows.audit.remove(&newest);
    }
}

pub(super) fn accepts_a_bundle_with_too_few_signatures(step: &mut Mutation<'_>) {
    step.apply_and_edit(|state, command, outcome| {
        if let Command::PutBundle(PutBundle { bundle, .. }) = command
            && *outcome == Outcome::Refused(CommandError::BundleInvalid)
            && let Some(due) = state.due_bundle(bundle.bundle().terms().issued_at_s)
            && due == *bundle.bundle()
        {
            state.add_bundle(bundle);
            *outcome = Outcome::Done { changed: true };
        }
    });
}

pub(super) fn accepts_keys_that_were_not_requested(step: &mut Mutation<'_>) {
    step.apply();
    let state = step.state.clone();
    for mut offer in state.rows.offers.values().cloned() {
        if state.bundle_nodes().contains(&offer.node) && !state.is_rotation_wanted(offer.node) {
            offer.endorsed = true;
            step.state.rows.offers.put(offer.node, offer);
        }
    }
}

pub(super) fn forgets_requested_rotations(step: &mut Mutation<'_>) {
    step.apply();
    clear(&mut step.state.rows.rotations);
}

pub(super) fn retires_a_key_that_is_needed(step: &mut Mutation<'_>) {
    step.apply_and_edit(|state, command, outcome| {
        if let Command::RetireKey(RetireKey { kid, .. }) = command
            && *outcome == Outcome::Refused(CommandError::LastKey)
        {
            state.retire(*kid, state.now_ms());
            *outcome = Outcome::Done { changed: true };
        }
    });
}

pub(super) fn forgets_retired_keys(step: &mut Mutation<'_>) {
    step.apply();
    clear(&mut step.state.rows.retired);
}

pub(super) fn loses_the_start_of_the_chain(step: &mut Mutation<'_>) {
    step.apply();
    let chain: Vec<_> = step.state.rows.bundles.keys().copied().collect();
    if chain.len() > 2 {
        step.state.rows.bundles.remove(&chain[0]);
    }
}
