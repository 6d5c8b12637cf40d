//! Queued acquires, keyed by scope and log position, so each scope's queue is in arrival order.

use epoch_core::{RequestId, Scope};

use crate::map::{Direct, MapKey, OrdMap};
use crate::{
    DecodeError, GrantTerms, LoadError, Loader, RowHasher, RowKind, Rule, ScopeRow, SessionKey,
    State, Stored, TEST_BOUND, TableIndex, Wait, epoch_rule, field, proto,
};

/// The maximum number of waits for one scope.
pub const QUEUE_MAX: usize = if cfg!(test) { 8 } else { 10_000 };
/// The maximum number of waits in all.
pub const WAITS_MAX: usize = if cfg!(test) { TEST_BOUND } else { 1_000_000 };

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WaitKey {
    pub(crate) scope: Scope,
    /// The log position of the acquire.
    pub(crate) index: u64,
    pub(crate) offset: u32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct WaitRow {
    pub(crate) session: SessionKey,
    pub(crate) request_id: RequestId,
    /// How long the acquire may wait. Never 0.
    pub(crate) wait: Wait,
    pub(crate) terms: GrantTerms,
}

impl MapKey for WaitKey {
    type Search = Direct;
}

impl RowKind for WaitRow {
    type Key = WaitKey;
    type Message = proto::WaitRow;
    type Index = WaitIndex;
    const SURVIVES_RESTORE: bool = false;

    fn to_message(&self, key: &WaitKey) -> proto::WaitRow {
        proto::WaitRow {
            scope: key.scope.store(),
            index: key.index,
            offset: key.offset,
            session: self.session.store(),
            request_id: self.request_id.get(),
            wait_ms: self.wait.ms(),
            terms: self.terms.store(),
        }
    }

    fn from_message(row: proto::WaitRow) -> Result<(WaitKey, Self), DecodeError> {
        let scope = field!(row.scope);
        let index = row.index;
        let offset = row.offset;
        let wait = Self {
            session: field!(row.session),
            request_id: field!(row.request_id),
            wait: field!(row.wait_ms),
            terms: field!(row.terms),
        };
        Ok((
            WaitKey {
                scope,
                index,
                offset,
            },
            wait,
        ))
    }

    /// The byte 0 ends the scope. No name contains it, so the queue of `a` sorts before that of
    /// `a/b`.
    fn key_bytes(key: &WaitKey) -> Vec<u8> {
        let index = key.index.to_be_bytes();
        let offset = key.offset.to_be_bytes();
        [&[4], key.scope.as_str().as_bytes(), &[0], &index, &offset].concat()
    }

    fn hash(&self, key: &WaitKey, hasher: &mut RowHasher) {
        hasher.bytes(&[6]).text(key.scope.as_str());
        hasher.u64(key.index).u32(key.offset).session(self.session);
        hasher.u64(self.request_id.get()).u64(self.wait.ms());
        self.terms.hash(hasher);
    }

    fn load(self, mut key: WaitKey, loader: &mut Loader) -> Result<(), LoadError> {
        let state = &mut loader.state;
        state.check_unused(self.session, Some(self.request_id))?;
        LoadError::unless(!self.wait.is_zero(), "a wait lasts no time")?;
        if state.rows.waits.contains_key(&key) || state.wait_for(&key.scope, self.session).is_some()
        {
            return Err(LoadError::duplicate(&key));
        }
        key.scope = state.interned(&key.scope);
        state.add_wait(key, self);
        Ok(())
    }

    fn check(state: &State) -> Result<(), LoadError> {
        state
            .rows
            .waits
            .iter()
            .try_for_each(|(WaitKey { scope, .. }, wait)| {
                let row = state.rows.scopes.get(scope);
                let holds = row.and_then(ScopeRow::holder) == Some(wait.session);
                LoadError::unless(!holds, "a session waits for a scope that it holds")?;
                // A scope that has a queue must be held or in its lock delay, unless it has no
                // epochs left.
                let exhausted = epoch_rule::next(state.last_epoch(scope), state.now_ms).is_none();
                let taken = row.is_some_and(|row| !row.is_available());
                LoadError::unless(taken || exhausted, "a session waits for a free scope")?;
                let permitted = state.session_may_acquire(wait.session, scope);
                LoadError::unless(
                    permitted || state.follows(Rule::BOUNDED_ENDS),
                    "a session waits for a scope that it may not acquire",
                )
            })
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct WaitIndex {
    pub(crate) by_request: OrdMap<(SessionKey, RequestId), WaitKey>,
    /// The request id of each session's wait for a scope. A session is in a scope's queue at most
    /// once.
    by_session: OrdMap<(Scope, SessionKey), RequestId>,
    /// The length of each scope's queue. An empty queue has no entry.
    lengths: OrdMap<Scope, usize>,
}

impl TableIndex<WaitRow> for WaitIndex {
    fn add(&mut self, key: &WaitKey, row: &WaitRow) {
        self.by_request
            .insert((row.session, row.request_id), key.clone());
        self.by_session
            .insert((key.scope.clone(), row.session), row.request_id);
        let length = self.lengths.get(&key.scope).map_or(1, |length| length + 1);
        self.lengths.insert(key.scope.clone(), length);
    }

    fn remove(&mut self, key: &WaitKey, row: &WaitRow) {
        self.by_request.remove(&(row.session, row.request_id));
        self.by_session.remove(&(key.scope.clone(), row.session));
        match self.lengths.get_mut(&key.scope) {
            Some(length) if *length > 1 => *length -= 1,
            Some(_) | None => drop(self.lengths.remove(&key.scope)),
        }
    }
}

impl State {
    pub(crate) fn add_wait(&mut self, key: WaitKey, row: WaitRow) {
        self.count_in_session(row.session, |owned| owned.waits += 1);
        self.rows.waits.put(key, row);
    }

    pub(crate) fn remove_wait(
        &mut self,
        session: SessionKey,
        request_id: RequestId,
    ) -> Option<(Scope, WaitRow)> {
        let key = self
            .rows
            .waits
            .index
            .by_request
            .get(&(session, request_id))?
            .clone();
        self.count_in_session(session, |owned| owned.waits = owned.waits.saturating_sub(1));
        let row = self.rows.waits.remove(&key)?;
        Some((key.scope, row))
    }

    /// A scope's queue, in order.
    pub(crate) fn queue(&self, scope: &Scope) -> impl Iterator<Item = (&WaitKey, &WaitRow)> {
        self.rows
            .waits
            .iter_from(move |key| key.scope >= *scope)
            .take_while(move |(key, _)| key.scope == *scope)
    }

    pub(crate) fn queue_length(&self, scope: &Scope) -> usize {
        self.rows
            .waits
            .index
            .lengths
            .get(scope)
            .copied()
            .unwrap_or(0)
    }

    /// Returns the scopes that begin with `prefix` and have a queue, in byte order, with its
    /// length.
    pub fn queues<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a Scope, usize)> {
        let lengths = &self.rows.waits.index.lengths;
        let lengths = lengths.iter_from(move |scope| scope.as_str() >= prefix);
        let lengths = lengths.take_while(move |(scope, _)| scope.as_str().starts_with(prefix));
        lengths.map(|(scope, length)| (scope, *length))
    }

    /// Returns the request id under which a session waits for a scope.
    pub(crate) fn wait_for(&self, scope: &Scope, session: SessionKey) -> Option<RequestId> {
        self.rows
            .waits
            .index
            .by_session
            .get(&(scope.clone(), session))
            .copied()
    }

    /// A session's waits by request id, after `after`.
    pub(crate) fn waits_of(
        &self,
        session: SessionKey,
        after: Option<RequestId>,
    ) -> impl Iterator<Item = (RequestId, &WaitKey)> {
        let waits = &self.rows.waits.index.by_request;
        let from = waits.iter_from(move |&(owner, id)| (owner, Some(id)) > (session, after));
        from.map_while(move |((owner, id), key)| (*owner == session).then_some((*id, key)))
    }

    /// Returns the scope that a session waits for under a request id.
    #[must_use]
    pub fn wait(&self, session: SessionKey, request_id: RequestId) -> Option<Scope> {
        let key = self
            .rows
            .waits
            .index
            .by_request
            .get(&(session, request_id))?;
        Some(key.scope.clone())
    }

    /// Returns the waits that follow `after`, ordered by session and request id, each with its full
    /// duration.
    pub fn waits_after(
        &self,
        after: Option<(SessionKey, RequestId)>,
    ) -> impl Iterator<Item = (SessionKey, RequestId, Wait)> {
        let waits = &self.rows.waits;
        let later = waits
            .index
            .by_request
            .iter_from(move |id| Some(*id) > after);
        later.filter_map(|((session, id), key)| Some((*session, *id, waits.get(key)?.wait)))
    }

    /// Every wait, with its full duration.
    pub fn waits(&self) -> impl Iterator<Item = (SessionKey, RequestId, Wait)> {
        self.rows
            .waits
            .values()
            .map(|row| (row.session, row.request_id, row.wait))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::AnyRow;
    use crate::tests::golden::{assert_row, key, request_id, scope};

    pub(crate) fn sample() -> AnyRow {
        let wait = WaitRow {
            session: key(4, 0),
            request_id: request_id(1),
            wait: Wait::from_ms(30_000).unwrap(),
            terms: GrantTerms::default(),
        };
        let scope = scope("reports/held");
        AnyRow::Wait(
            WaitKey {
                scope,
                index: 13,
                offset: 2,
            },
            wait,
        )
    }

    #[test]
    fn the_stored_form_never_changes() {
        assert_row(
            &sample(),
            "221c0a0c7265706f7274732f68656c64100d180222020804280130b0ea01",
            "047265706f7274732f68656c6400000000000000000d00000002",
            "c3ff3e583a474d41ccdf743fac31b3b8",
        );
    }
}
