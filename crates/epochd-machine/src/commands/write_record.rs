//! Writing a scope's record.

use epoch_core::{Epoch, Principal, RequestId, Scope, SessionId};

use crate::{
    Applying, CommandError, CommandKind, CommandResult, DoneIntent, Format, INTENTS_KEPT,
    IntentDigest, OlderIntentRow, OlderIntents, Outcome, RecordTtl, Rule, ScopeRecord, State,
    Value, epoch_rule, stored_struct,
};

/// Writes or deletes a scope's record. The checks of the grant, intent, order and revision are
/// atomic with the write. So once a log entry has handed the scope over, every write by the old
/// holder is refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteRecord {
    /// The scope.
    pub scope: Scope,
    /// The caller's session.
    pub session: SessionId,
    /// The epoch of the grant.
    pub epoch: Epoch,
    /// The new value. `None` deletes the record.
    pub value: Option<Value>,
    /// The revision that the record must have for the write to succeed; 0 means that it must have
    /// no value.
    pub expected_revision: Option<u64>,
    /// Identifies the caller's action, so that a retry is recognised.
    pub intent: Option<IntentDigest>,
    /// Whether the intent id identifies only this call. If so, no later grant will use the same id.
    pub is_call_id: bool,
    /// The value's lifetime.
    pub ttl: Option<RecordTtl>,
    /// The write's position among the grant's writes. Without it, a duplicate can be recognised
    /// only by its intent.
    pub request_id: Option<RequestId>,
}

stored_struct!(WriteRecord as WriteRecord { scope, session, epoch, value, expected_revision, intent, is_call_id, ttl as ttl_ms, request_id });

impl CommandKind for WriteRecord {
    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        let state = &mut *cx.state;
        let scope = &self.scope;
        state.check_may_acquire(&self.session, scope)?;
        state.current_grant(scope, &self.session, self.epoch)?;
        let in_order = self
            .request_id
            .map_or(Ok(()), |id| state.check_write_order(scope, self.epoch, id));
        let old = state.record(scope);
        let intents = old.map_or_else(Vec::new, |old| self.live_intents(state, old));
        if let Some(intent) = self.intent
            && let Some(done) = (intents.iter().copied())
                .find(|done| done.intent.id == intent.id)
                .or_else(|| state.older_intent(scope, old?, intent))
        {
            if done.intent != intent {
                return Err(CommandError::IntentReused);
            }
            // This is a new call that repeats a known intent. Record the call's request id, so that
            // duplicates of the call change nothing even after the intent is forgotten.
            if in_order.is_ok() {
                state.forget_write(scope, self.epoch, self.request_id);
            }
            return Ok(written(done.revision.get(), done.had_effect, true));
        }
        in_order?;
        let current = old.map_or(0, ScopeRecord::expected);
        if self
            .expected_revision
            .is_some_and(|expected| expected != current)
        {
            return Err(CommandError::RevisionMismatch { revision: current });
        }
        let had_effect = self.value.is_some() || current != 0;
        if !had_effect && self.intent.is_none() {
            state.forget_write(scope, self.epoch, self.request_id);
            return Ok(written(current, had_effect, false));
        }
        // Refuse a TTL while the time is unknown: replicated time may be far behind, and the record
        // would expire early.
        if self.ttl.is_some() && cx.wall_ms.is_none() {
            return Err(CommandError::ClockUntrusted);
        }
        // Take the last revision from the row even if the record has expired. Replicated time may
        // not have passed that revision yet, and the new revision must be higher.
        let last = state.rows.records.get(scope).map(|row| row.revision);
        let revision = epoch_rule::next(last, state.now_ms);
        let revision = revision.ok_or(CommandError::EpochExhausted)?;
        let done = self.intent.map(|intent| DoneIntent {
            intent,
            revision,
            had_effect,
            is_call_id: self.is_call_id,
            request_id: self.request_id,
        });
        let dropped = (intents.len() + usize::from(done.is_some())).saturating_sub(INTENTS_KEPT);
        let writer = state.principal_of((&self.session).into()).cloned();
        let pushed_out = intents.first().filter(|_| dropped > 0);
        let older = pushed_out.and_then(|done| self.older_row(state, *done, &writer));
        // Deleting a value is never refused: it is how an owner makes room.
        let deletes_value = self.value.is_none() && had_effect;
        if let Some(row) = older.as_ref().filter(|_| !deletes_value) {
            state.check_record_room(&writer, row.bytes(), 0)?;
        }
        let record = ScopeRecord {
            revision,
            value: self.value.clone(),
            epoch: self.epoch,
            intents: intents.iter().copied().skip(dropped).chain(done).collect(),
            owner: None,
            expires_ms: match self.value {
                Some(_) => self.ttl.map(|ttl| state.now_ms + ttl.ms()),
                None => old.and_then(|old| old.expires_ms),
            },
            postponed_to_ms: None,
            kept_for: None,
            older: OlderIntents::after(old.and_then(|old| old.older), older.as_ref()),
        };
        let forgotten = self.forgotten_id(old, &record);
        state.store_record(scope, record, writer)?;
        if let Some(row) = older {
            state.rows.older_intents.put(row.key(), row);
        }
        state.forget_write(scope, self.epoch, forgotten);
        Ok(written(revision.get(), had_effect, false))
    }

    fn format(&self) -> Format {
        let of_lifetimes = Rule::RECORD_LIFETIMES.format_if(self.ttl.is_some() || self.is_call_id);
        of_lifetimes.max(Rule::ORDERED_WRITES.format_if(self.request_id.is_some()))
    }
}

impl WriteRecord {
    /// Returns the intents in `old` for which a repeated write is still recognised as a replay.
    fn live_intents(&self, state: &State, old: &ScopeRecord) -> Vec<DoneIntent> {
        let mut intents = old.intents.to_vec();
        if state.follows(Rule::RECORD_LIFETIMES) {
            intents.retain(|done| state.now_ms < done.end_ms());
            intents.retain(|done| !done.is_call_id || old.epoch == self.epoch);
        }
        if old.epoch != self.epoch {
            intents.iter_mut().for_each(|done| done.request_id = None);
        }
        intents
    }

    /// Returns the row that keeps an intent which this write pushes out of the record, if it needs
    /// one.
    fn older_row(
        &self,
        state: &State,
        done: DoneIntent,
        writer: &Option<Principal>,
    ) -> Option<OlderIntentRow> {
        let is_kept = !done.is_call_id && state.follows(Rule::LASTING_INTENTS);
        is_kept.then(|| OlderIntentRow {
            scope: state.interned(&self.scope),
            done: DoneIntent {
                request_id: None,
                ..done
            },
            owner: writer.clone(),
        })
    }

    /// Returns the highest request id that the record `new` does not remember. The candidates are
    /// this write's id, and the ids of the same grant's writes in `old`.
    fn forgotten_id(&self, old: Option<&ScopeRecord>, new: &ScopeRecord) -> Option<RequestId> {
        let own = old.filter(|old| old.epoch == self.epoch);
        let earlier = own.into_iter().flat_map(|old| old.intents.iter());
        let ids = earlier.filter_map(|done| done.request_id);
        let is_lacking =
            |id: &RequestId| new.intents.iter().all(|done| done.request_id != Some(*id));
        ids.chain(self.request_id).filter(is_lacking).max()
    }
}

fn written(revision: u64, had_effect: bool, replayed: bool) -> Outcome {
    Outcome::RecordWritten {
        revision,
        had_effect,
        replayed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::golden::{assert_command, epoch, scope, session};

    #[test]
    fn the_stored_form_never_changes() {
        let command = WriteRecord {
            scope: scope("a"),
            session: session(),
            epoch: epoch(1),
            value: Value::new(b"").ok(),
            expected_revision: Some(0),
            intent: Some(IntentDigest::of(
                &epoch_core::IntentId::parse("i").unwrap(),
                None,
            )),
            is_call_id: false,
            ttl: None,
            request_id: None,
        };
        assert_command(
            command,
            "225362510a016112190a1000000000000000000000000000000007120508ac021002188180808a97\
             8ca3032200280032240a10de7d1b721a1e0632b7cf04edf5032c8e12106e340b9cffb37a989ca544\
             e6bb780a2c",
        );
    }

    #[test]
    fn a_ttl_and_a_call_id_need_the_fourth_format() {
        let command = WriteRecord {
            scope: scope("a"),
            session: session(),
            epoch: epoch(1),
            value: Value::new(b"").ok(),
            expected_revision: None,
            intent: None,
            is_call_id: true,
            ttl: RecordTtl::from_ms(1_000).ok(),
            request_id: None,
        };
        assert_eq!(command.format(), Format::FOURTH);
        assert_command(
            command,
            "2230622e0a016112190a1000000000000000000000000000000007120508ac021002188180808a97\
             8ca303220038e8074001",
        );
    }

    #[test]
    fn a_request_id_needs_the_fifth_format() {
        let command = WriteRecord {
            scope: scope("a"),
            session: session(),
            epoch: epoch(1),
            value: None,
            expected_revision: None,
            intent: None,
            is_call_id: false,
            ttl: None,
            request_id: RequestId::new(9).ok(),
        };
        assert_eq!(command.format(), Format::FIFTH);
        assert_command(
            command,
            "222b62290a016112190a1000000000000000000000000000000007120508ac021002188180808a97\
             8ca3034809",
        );
    }
}
