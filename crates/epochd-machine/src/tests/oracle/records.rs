//! This model rebuilds the records from the outcomes of writes.
//!
//! The model has only what a caller can observe. It drops a record the moment that it expires, so it
//! also shows that nothing depends on when the state machine removes the row.

use std::collections::BTreeMap;

use epoch_core::{Epoch, RequestId, Scope};

use super::{CheckResult, Transition};
use crate::commands::WriteRecord;
use crate::rows::older_intent::ROW_BYTES;
use crate::{
    Command, CommandError, DoneIntent, Format, GrantEventKind, INTENT_KEPT_MS, INTENTS_KEPT,
    Outcome, ScopeRecord, State, StateEvent, Value,
};

#[derive(Debug, PartialEq, Eq)]
struct ModelRecord {
    revision: Epoch,
    value: Option<Value>,
    epoch: Epoch,
    intents: Vec<DoneIntent>,
    /// From format 6 on, the named intents before `intents`, while they are young.
    older: Vec<DoneIntent>,
    /// The revision of the last intent that has been added to `older`.
    last_older: Option<Epoch>,
    expires_ms: Option<u64>,
    kept_for: Option<Epoch>,
}

impl ModelRecord {
    /// Whether the record exists, by the rules of format 4 and later. `held` is the epoch of the
    /// scope's current grant.
    fn exists(&self, now_ms: u64, held: Option<Epoch>) -> bool {
        let keeps = |held: Epoch| {
            held == self.epoch || Some(held) == self.kept_for || self.lasts_at(held.get() >> 10)
        };
        self.lasts_at(now_ms) || held.is_some_and(keeps)
    }

    fn lasts_at(&self, time_ms: u64) -> bool {
        let is_repeatable = |done: &DoneIntent| !done.is_call_id && is_young(done, time_ms);
        let is_kept = |revision: Epoch| time_ms < (revision.get() >> 10) + INTENT_KEPT_MS;
        let has_intents =
            self.intents.iter().any(is_repeatable) || self.last_older.is_some_and(is_kept);
        self.expires_ms.is_none_or(|end_ms| time_ms < end_ms)
            && (self.value.is_some() || has_intents)
    }
}

fn is_young(done: &DoneIntent, now_ms: u64) -> bool {
    now_ms < (done.revision.get() >> 10) + INTENT_KEPT_MS
}

#[derive(Debug)]
pub(super) struct RecordModel {
    records: BTreeMap<Scope, ModelRecord>,
    /// The highest request id of each grant's accepted writes.
    highest: BTreeMap<(Scope, Epoch), RequestId>,
    format: Format,
    now_ms: u64,
}

impl RecordModel {
    pub(super) fn of(state: &State) -> Self {
        let records = state.records().filter_map(|(scope, _)| {
            let row = state.record(scope)?;
            let rows = state.rows.older_intents.values();
            let mut older: Vec<_> = rows
                .filter(|older| older.scope == *scope)
                .filter_map(|older| state.older_intent(scope, row, older.done.intent))
                .collect();
            older.sort_by_key(|done| done.revision);
            let record = ModelRecord {
                older,
                last_older: row.older.map(|older| older.last),
                revision: row.revision,
                value: row.value.clone(),
                epoch: row.epoch,
                intents: row.intents.to_vec(),
                expires_ms: row.expires_ms,
                kept_for: row.kept_for,
            };
            Some((scope.clone(), record))
        });
        Self {
            records: records.collect(),
            highest: BTreeMap::new(),
            format: state.format(),
            now_ms: state.now_ms(),
        }
    }

    /// Takes the highest request ids from `state`, for a model that begins in the middle of a run,
    /// as it does after a rollback.
    pub(super) fn with_request_ids(mut self, state: &State) -> Self {
        for (scope, row) in state.rows.scopes.iter() {
            let forgotten = row.held().and_then(|held| held.origin.forgotten_write);
            let own = state.record(scope).filter(|own| own.epoch == row.epoch);
            let highest = own.and_then(ScopeRecord::last_request_id).max(forgotten);
            self.highest
                .extend(highest.map(|id| ((scope.clone(), row.epoch), id)));
        }
        self
    }

    pub(super) fn follow(&mut self, step: &Transition<'_>) -> CheckResult {
        self.now_ms = step.after.now_ms();
        if self.format < Format::FOURTH {
            let forgotten = self.now_ms.saturating_sub(INTENT_KEPT_MS) << 10;
            self.records
                .retain(|_, record| record.value.is_some() || record.revision.get() > forgotten);
        }
        for record in self.records.values_mut() {
            record.older.retain(|done| is_young(done, self.now_ms));
        }
        for (command, outcome) in step.results() {
            match (command, outcome) {
                (Command::RaiseFormat(raise), Outcome::Done { .. }) => self.format = raise.to,
                (Command::WriteRecord(write), Outcome::RecordWritten { .. }) => {
                    ensure!(has_grant(step, write), "{command:?} has no grant");
                    let possible = self.write(write, outcome).is_some();
                    ensure!(possible, "{command:?} cannot result in {outcome:?}");
                }
                (
                    Command::WriteRecord(write),
                    Outcome::Refused(CommandError::WriteOvertaken { .. }),
                ) => {
                    ensure!(self.is_overtaken(write), "{command:?} is in order");
                }
                (Command::Acquire(_), Outcome::Granted { grant, new: true })
                | (_, Outcome::Resumed { grant, new: true }) => {
                    self.granted(step, &grant.scope, grant.epoch);
                }
                _ => {}
            }
        }
        if self.format >= Format::FOURTH {
            self.records.retain(|scope, record| {
                let held = step.after.held(scope).map(|held| held.epoch);
                let made_room = record.value.is_none() && has_made_room(step, scope);
                record.exists(self.now_ms, held) && !made_room
            });
        }
        let actual = Self::of(step.after);
        // An owner at its limit forgets a deleted record's older intents one by one.
        for (scope, record) in &mut self.records {
            if let Some(left) = actual.records.get(scope)
                && record.value.is_none()
                && is_nearly_full(step.after, scope)
            {
                record.older.retain(|done| left.older.contains(done));
            }
        }
        let is_equal = self.records == actual.records && self.format == actual.format;
        ensure!(is_equal, "expected {self:?}");
        Ok(())
    }

    /// Follows a new grant. From format 5 on, a reissued grant keeps the expired record that the
    /// previous grant was keeping.
    fn granted(&mut self, step: &Transition<'_>, scope: &Scope, epoch: Epoch) {
        let reissued = step.events.iter().find_map(|event| match event {
            StateEvent::Grant(change) if (&change.scope, change.epoch) == (scope, epoch) => {
                Some(change.ended)
            }
            _ => None,
        });
        if let Some(Some(ended)) = reissued.filter(|_| self.format >= Format::FIFTH)
            && let Some(record) = self.records.get_mut(scope)
            && record.exists(self.now_ms, Some(ended))
            && !record.lasts_at(epoch.get() >> 10)
        {
            record.kept_for = Some(epoch);
        }
    }

    fn is_overtaken(&self, write: &WriteRecord) -> bool {
        let highest = self.highest.get(&(write.scope.clone(), write.epoch));
        write.request_id.is_some_and(|id| Some(&id) <= highest)
    }

    /// Applies a write to the model. Returns `None` if the write cannot have had this outcome.
    fn write(&mut self, write: &WriteRecord, outcome: &Outcome) -> Option<()> {
        let Outcome::RecordWritten {
            revision,
            had_effect,
            replayed,
        } = *outcome
        else {
            return None;
        };
        match (write.request_id, self.is_overtaken(write)) {
            (_, true) if !replayed => return None,
            (Some(id), false) => drop(self.highest.insert((write.scope.clone(), write.epoch), id)),
            _ => {}
        }
        let expires = self.format >= Format::FOURTH;
        let last = self.records.get(&write.scope);
        let old = last.filter(|old| !expires || old.exists(self.now_ms, Some(write.epoch)));
        let is_same_grant = old.is_some_and(|old| old.epoch == write.epoch);
        let mut intents = old.map_or(Vec::new(), |old| old.intents.clone());
        if expires {
            intents
                .retain(|done| is_young(done, self.now_ms) && (is_same_grant || !done.is_call_id));
        }
        for done in intents.iter_mut().filter(|_| !is_same_grant) {
            done.request_id = None;
        }
        let mut older = old.map_or(Vec::new(), |old| old.older.clone());
        let known = write.intent.and_then(|intent| {
            let mut all = intents.iter().chain(&older);
            all.find(|done| done.intent.id == intent.id)
        });
        if replayed {
            let first = (known?.intent, known?.revision.get(), known?.had_effect);
            return (first == (write.intent?, revision, had_effect)).then_some(());
        }
        let current = old
            .filter(|old| old.value.is_some())
            .map_or(0, |old| old.revision.get());
        let fits = known.is_none()
            && write
                .expected_revision
                .is_none_or(|expected| expected == current)
            && had_effect == (write.value.is_some() || current > 0);
        if !fits {
            return None;
        }
        if !had_effect && write.intent.is_none() {
            return Some(());
        }
        let rises = last.is_none_or(|last| revision > last.revision.get());
        let revision = Epoch::new(revision).ok()?;
        intents.extend(write.intent.map(|intent| DoneIntent {
            intent,
            revision,
            had_effect,
            is_call_id: write.is_call_id,
            request_id: write.request_id,
        }));
        let inherited = old
            .filter(|_| write.value.is_none())
            .and_then(|old| old.expires_ms);
        let newest = intents.split_off(intents.len().saturating_sub(INTENTS_KEPT));
        intents.retain(|done| !done.is_call_id && self.format >= Format::SIXTH);
        let last_older = intents.last().map(|done| done.revision);
        older.extend(intents.into_iter().map(|done| DoneIntent {
            request_id: None,
            ..done
        }));
        let record = ModelRecord {
            older,
            last_older: last_older.or(old.and_then(|old| old.last_older)),
            revision,
            value: write.value.clone(),
            epoch: write.epoch,
            intents: newest,
            expires_ms: write.ttl.map(|ttl| self.now_ms + ttl.ms()).or(inherited),
            kept_for: None,
        };
        self.records.insert(write.scope.clone(), record);
        rises.then_some(())
    }
}

fn has_grant(step: &Transition<'_>, WriteRecord { scope, epoch, .. }: &WriteRecord) -> bool {
    let was_held = step
        .before
        .held(scope)
        .is_some_and(|held| held.epoch == *epoch);
    let in_this_entry = step.events.iter().any(|event| {
        matches!(event, StateEvent::Grant(change) if change.kind != GrantEventKind::Revoked
            && (&change.scope, change.epoch) == (scope, *epoch))
    });
    was_held || in_this_entry
}

/// Whether the log entry removed the scope's record, and keeping that record would have put its
/// owner above its limit.
fn has_made_room(step: &Transition<'_>, scope: &Scope) -> bool {
    let after = step.after;
    let row = step.before.rows.records.get(scope);
    row.filter(|_| !after.rows.records.contains_key(scope))
        .is_some_and(|row| {
            after.record_usage(&row.owner).bytes + row.bytes(scope) > after.record_limit(&row.owner)
        })
}

/// Whether the owner of the scope's record has no room for a further older intent.
fn is_nearly_full(state: &State, scope: &Scope) -> bool {
    state.rows.records.get(scope).is_some_and(|row| {
        let needed = state.record_usage(&row.owner).bytes + ROW_BYTES + scope.as_str().len();
        needed > state.record_limit(&row.owner)
    })
}
