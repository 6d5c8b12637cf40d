//! This file records the workers' record writes and what the nodes have stored, and compares the
//! two.
//!
//! The rules come from the manual, and do not depend on how many calls a node remembers: a write
//! takes effect at most once, and never after a later write.

use std::collections::{BTreeMap, BTreeSet};

use epoch_core::{Epoch, Scope};
use epochd_machine::State;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    /// A put of a value that no other call writes.
    Put(u64),
    Delete,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Writer {
    /// The grant's holder. Its writes are sent one after another, including the writes that it
    /// abandons.
    Holder,
    Helper,
    /// A step that has resumed the grant. Other steps may write at the same time.
    Step,
}

#[derive(Debug, Clone, Copy)]
struct WriteAnswer {
    revision: u64,
    /// The number of the first call that began after this answer.
    next_call: usize,
}

#[derive(Debug)]
struct WriteCall {
    writer: Writer,
    effect: Effect,
    /// `None` if the call has failed. A failed call may still take effect through a late copy.
    answer: Option<WriteAnswer>,
}

#[derive(Debug, Default)]
struct GrantWrites {
    /// The calls, in the order in which they began.
    calls: Vec<WriteCall>,
    /// The writes that any node has stored, by revision.
    stored: BTreeMap<u64, Effect>,
}

#[derive(Debug, Default)]
pub(crate) struct Writes {
    scopes: BTreeSet<Scope>,
    grants: BTreeMap<(Scope, Epoch), GrantWrites>,
}

impl Writes {
    /// Records the start of a call, and returns the call's number.
    pub(crate) fn begin(
        &mut self,
        grant: &(Scope, Epoch),
        writer: Writer,
        effect: Effect,
    ) -> usize {
        self.scopes.insert(grant.0.clone());
        let calls = &mut self.grants.entry(grant.clone()).or_default().calls;
        let answer = None;
        calls.push(WriteCall {
            writer,
            effect,
            answer,
        });
        calls.len() - 1
    }

    pub(crate) fn answer(&mut self, grant: &(Scope, Epoch), call: usize, revision: u64) {
        let calls = &mut self.grants.get_mut(grant).unwrap().calls;
        let next_call = calls.len();
        calls[call].answer = Some(WriteAnswer {
            revision,
            next_call,
        });
    }

    pub(crate) fn observe(&mut self, state: &State) {
        for scope in &self.scopes {
            let Some(record) = state.record(scope) else {
                continue;
            };
            let effect = record.value.as_ref().map_or(Effect::Delete, |value| {
                Effect::Put(u64::from_le_bytes(value.as_bytes().try_into().unwrap()))
            });
            let writes = self
                .grants
                .entry((scope.clone(), record.epoch))
                .or_default();
            writes.stored.insert(record.revision.get(), effect);
        }
    }

    pub(crate) fn answered(&self) -> usize {
        let calls = self.grants.values().flat_map(|writes| &writes.calls);
        calls.filter_map(WriteCall::revision).count()
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        for check in [GrantWrites::check_once, GrantWrites::check_order] {
            for ((scope, epoch), writes) in &self.grants {
                check(writes).map_err(|why| format!("in {scope} at epoch {epoch}, {why}"))?;
            }
        }
        self.check_epochs()
    }

    /// Checks promise P5 for records: no write takes effect after a write of a higher epoch.
    fn check_epochs(&self) -> Result<(), String> {
        let mut newest = BTreeMap::new();
        for ((scope, epoch), writes) in &self.grants {
            let answered = writes
                .calls
                .iter()
                .filter(|call| call.effect != Effect::Delete);
            let revisions: BTreeSet<_> = answered.filter_map(WriteCall::revision).collect();
            if let Some(last) = revisions.last()
                && newest.insert(scope, *last) >= revisions.first().copied()
            {
                return Err(format!(
                    "P5 is broken: {scope} has a late write below epoch {epoch}"
                ));
            }
        }
        Ok(())
    }
}

impl WriteCall {
    fn revision(&self) -> Option<u64> {
        self.answer.map(|answer| answer.revision)
    }
}

impl GrantWrites {
    /// Checks that each stored revision is explained by a separate call.
    fn check_once(&self) -> Result<(), String> {
        let mut unexplained = self.stored.clone();
        let mut open = Vec::new();
        for call in &self.calls {
            match call
                .revision()
                .map(|revision| unexplained.remove(&revision))
            {
                Some(Some(stored)) if stored != call.effect => {
                    return Err(format!("the revision of {call:?} has {stored:?}"));
                }
                Some(_) => {}
                None => open.push(call.effect),
            }
        }
        for (revision, effect) in unexplained {
            let Some(call) = open.iter().position(|open| *open == effect) else {
                return Err(format!(
                    "a write took effect twice: {effect:?}, at {revision}"
                ));
            };
            open.swap_remove(call);
        }
        Ok(())
    }

    fn check_order(&self) -> Result<(), String> {
        let revision_of = |call: &WriteCall| {
            let mut stored = self.stored.iter();
            let put =
                stored.find(|(_, effect)| **effect == call.effect && **effect != Effect::Delete);
            call.revision().or(put.map(|(revision, _)| *revision))
        };
        let revisions: Vec<_> = self.calls.iter().map(revision_of).collect();
        for (second, later) in self.calls.iter().enumerate() {
            for (first, earlier) in self.calls[..second].iter().enumerate() {
                let was_answered = earlier
                    .answer
                    .is_some_and(|answer| answer.next_call <= second);
                let take_turns = [earlier.writer, later.writer] == [Writer::Holder; 2];
                if (was_answered || take_turns)
                    && revisions[second].is_some()
                    && revisions[first] >= revisions[second]
                {
                    return Err(format!("{earlier:?} took effect after {later:?}"));
                }
            }
        }
        Ok(())
    }
}
