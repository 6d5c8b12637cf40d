//! Records, rebuilt from the outcomes of writes.

use std::collections::BTreeMap;

use epoch_core::{Epoch, Scope};

use super::{CheckResult, Transition};
use crate::commands::WriteRecord;
use crate::{
    Command, DoneIntent, GrantEventKind, INTENTS_KEPT, Outcome, REMOVED_KEPT_MS, ScopeRecord,
    State, StateEvent,
};

#[derive(Debug, PartialEq, Eq)]
pub(super) struct RecordModel {
    records: BTreeMap<Scope, ScopeRecord>,
}

impl RecordModel {
    pub(super) fn of(state: &State) -> Self {
        let records = state
            .rows
            .records
            .iter()
            .map(|(scope, row)| (scope.clone(), row.clone()));
        let records = records.collect();
        Self { records }
    }

    pub(super) fn follow(&mut self, step: &Transition<'_>) -> CheckResult {
        let forgotten = step.after.now_ms().saturating_sub(REMOVED_KEPT_MS) << 10;
        self.records
            .retain(|_, record| record.value.is_some() || record.revision.get() > forgotten);
        for (command, outcome) in step.results() {
            if let Command::WriteRecord(WriteRecord { scope, epoch, .. }) = command
                && let Outcome::RecordWritten { .. } = outcome
            {
                let was_held = step
                    .before
                    .held(scope)
                    .is_some_and(|held| held.epoch == *epoch);
                let in_this_entry = step.events.iter().any(|event| {
                    matches!(event, StateEvent::Grant(change) if change.kind != GrantEventKind::Revoked
                        && (&change.scope, change.epoch) == (scope, *epoch))
                });
                ensure!(was_held || in_this_entry, "{command:?} has no grant");
                let possible = self.write(command, outcome).is_some();
                ensure!(possible, "{command:?} cannot result in {outcome:?}");
            }
        }
        ensure!(*self == Self::of(step.after), "expected {self:?}");
        Ok(())
    }

    /// `None` when the write cannot have had this outcome.
    fn write(&mut self, command: &Command, outcome: &Outcome) -> Option<()> {
        let (
            Command::WriteRecord(WriteRecord {
                scope,
                epoch,
                value,
                expected_revision,
                intent,
                ..
            }),
            Outcome::RecordWritten {
                revision,
                had_effect,
                replayed,
            },
        ) = (command, outcome)
        else {
            return None;
        };
        let old = self.records.get(scope);
        let mut intents: Vec<DoneIntent> =
            old.map_or(Vec::new(), |old| old.intents.iter().copied().collect());
        let known =
            intent.and_then(|intent| intents.iter().find(|done| done.intent.id == intent.id));
        if *replayed {
            let known = known?;
            let same = DoneIntent {
                intent: (*intent)?,
                revision: Epoch::new(*revision).ok()?,
                had_effect: *had_effect,
            };
            return (*known == same).then_some(());
        }
        let current = old.map_or(0, |old| {
            if old.value.is_some() {
                old.revision.get()
            } else {
                0
            }
        });
        let fits = known.is_none()
            && expected_revision.is_none_or(|expected| expected == current)
            && *had_effect == (value.is_some() || current > 0);
        if !fits {
            return None;
        }
        if !had_effect && intent.is_none() {
            return Some(());
        }
        let rises = old.is_none_or(|old| *revision > old.revision.get());
        let revision = Epoch::new(*revision).ok()?;
        intents.extend(intent.map(|intent| DoneIntent {
            intent,
            revision,
            had_effect: *had_effect,
        }));
        let over = intents.len().saturating_sub(INTENTS_KEPT);
        let record = ScopeRecord {
            revision,
            value: value.clone(),
            epoch: *epoch,
            intents: intents.split_off(over).into(),
        };
        self.records.insert(scope.clone(), record);
        rises.then_some(())
    }
}
