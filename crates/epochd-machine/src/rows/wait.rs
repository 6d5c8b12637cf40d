//! Queued acquires, keyed by queue and log position, so each queue is in arrival order.
//!
//! Each scope has a queue, and so has each set of scopes. The waits for a scope are those of its own
//! queue and of its sets' queues, merged by log position.

use epoch_core::{RequestId, Scope};
use itertools::Itertools as _;

use crate::map::{Direct, MapKey, OrdMap, OrdSet};
use crate::{
    DecodeError, Format, GrantTerms, LoadError, Loader, RowHasher, RowKind, Rule, ScopeRow,
    SessionKey, SetId, State, Stored, TEST_BOUND, TableIndex, Wait, Wanted, epoch_rule, field,
    invalid, proto,
};

/// The maximum number of waits in one queue.
pub const QUEUE_MAX: usize = if cfg!(test) { 8 } else { 10_000 };
/// The maximum number of waits in all.
pub const WAITS_MAX: usize = if cfg!(test) { TEST_BOUND } else { 1_000_000 };

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Queue {
    Scope(Scope),
    Set(SetId),
}

impl Queue {
    /// The scope, unless this is a set's queue.
    pub(crate) fn scope(&self) -> Option<&Scope> {
        match self {
            Self::Scope(scope) => Some(scope),
            Self::Set(_) => None,
        }
    }

    fn set(&self) -> Option<SetId> {
        match self {
            Self::Scope(_) => None,
            Self::Set(id) => Some(*id),
        }
    }
}

impl MapKey for Queue {
    type Search = Direct;
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WaitKey {
    pub(crate) queue: Queue,
    /// The log position of the acquire.
    pub(crate) index: u64,
    pub(crate) offset: u32,
}

impl WaitKey {
    /// Orders the waits of all queues.
    pub(crate) fn arrival(&self) -> (u64, u32) {
        (self.index, self.offset)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct WaitRow {
    pub(crate) session: SessionKey,
    pub(crate) request_id: RequestId,
    /// How long the acquire may wait. Never 0.
    pub(crate) wait: Wait,
    pub(crate) terms: GrantTerms,
    /// When the wait began; `None` without [`Rule::WAIT_TIMES`].
    pub(crate) since_ms: Option<std::num::NonZeroU64>,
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
            scope: key.queue.scope().map(Stored::store),
            set: key.queue.set().store(),
            index: key.index,
            offset: key.offset,
            session: self.session.store(),
            request_id: self.request_id.get(),
            wait_ms: self.wait.ms(),
            terms: self.terms.store(),
            since_ms: self.since_ms.store(),
        }
    }

    fn from_message(row: proto::WaitRow) -> Result<(WaitKey, Self), DecodeError> {
        let wait = Self {
            session: field!(row.session),
            request_id: field!(row.request_id),
            wait: field!(row.wait_ms),
            terms: field!(row.terms),
            since_ms: field!(row.since_ms),
        };
        let queue = match (field!(row.scope), field!(row.set)) {
            (Some(scope), None) => Queue::Scope(scope),
            (None, Some(id)) => Queue::Set(id),
            (Some(_), Some(_)) | (None, None) => return Err(invalid("not one scope or one set")),
        };
        let key = WaitKey {
            queue,
            index: row.index,
            offset: row.offset,
        };
        Ok((key, wait))
    }

    /// The byte 0 ends the scope. No name contains it, so the queue of `a` sorts before that of
    /// `a/b`. No name contains 255 either, so the queues of sets come last.
    fn key_bytes(key: &WaitKey) -> Vec<u8> {
        let queue = match &key.queue {
            Queue::Scope(scope) => [scope.as_str().as_bytes(), &[0]].concat(),
            Queue::Set(id) => [&[255], &id.0[..]].concat(),
        };
        let index = key.index.to_be_bytes();
        let offset = key.offset.to_be_bytes();
        [&[4], &queue[..], &index, &offset].concat()
    }

    fn hash(&self, key: &WaitKey, hasher: &mut RowHasher) {
        hasher.bytes(&[6]);
        match &key.queue {
            Queue::Scope(scope) => hasher.text(scope.as_str()),
            Queue::Set(id) => hasher.text("").bytes(&id.0),
        };
        hasher.u64(key.index).u32(key.offset).session(self.session);
        hasher.u64(self.request_id.get()).u64(self.wait.ms());
        self.terms.hash(hasher);
        if let Some(since_ms) = self.since_ms {
            hasher.u64(since_ms.get());
        }
    }

    fn load(self, mut key: WaitKey, loader: &mut Loader) -> Result<(), LoadError> {
        let state = &mut loader.state;
        state.check_unused(self.session, Some(self.request_id))?;
        LoadError::unless(!self.wait.is_zero(), "a wait lasts no time")?;
        let scope = key.queue.scope();
        let waits_twice = scope.is_some() && state.wait_in(&key.queue, self.session).is_some();
        if waits_twice || state.rows.waits.contains_key(&key) {
            return Err(LoadError::duplicate(&key));
        }
        if let Queue::Scope(scope) = &mut key.queue {
            *scope = state.interned(scope);
        }
        state.add_wait(key, self);
        Ok(())
    }

    fn check(state: &State) -> Result<(), LoadError> {
        for queue in state.rows.waits.index.lengths.keys() {
            let unknown = || LoadError::Inconsistent("a wait's set is not stored".to_owned());
            let wanted = state.wanted_by(queue).ok_or_else(unknown)?;
            // A scope that has a wait must be held or in its lock delay, unless it has no epochs
            // left.
            let is_taken = |scope| {
                let row = state.rows.scopes.get(scope);
                let exhausted = epoch_rule::next(state.last_epoch(scope), state.now_ms).is_none();
                exhausted || row.is_some_and(|row| !row.is_available())
            };
            let are_taken = wanted.scopes().iter().all(is_taken);
            LoadError::unless(are_taken, "a session waits for a free scope")?;
        }
        for (key, wait) in state.rows.waits.iter() {
            let Some(scope) = key.queue.scope() else {
                continue;
            };
            // A session's wait for a set can give it the scope that its other wait is for.
            let holder = state.rows.scopes.get(scope).and_then(ScopeRow::holder);
            LoadError::unless(
                holder != Some(wait.session) || state.follows(Rule::SETS),
                "a session waits for a scope that it holds",
            )?;
            LoadError::unless(
                state.session_may_acquire(wait.session, scope) || state.follows(Rule::BOUNDED_ENDS),
                "a session waits for a scope that it may not acquire",
            )?;
        }
        Ok(())
    }

    /// A wait for a set needs that set's row, which needs its format itself.
    fn format(&self) -> Format {
        Rule::WAIT_TIMES.format_if(self.since_ms.is_some())
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct WaitIndex {
    pub(crate) by_request: OrdMap<(SessionKey, RequestId), WaitKey>,
    /// Each session's waits in each queue. It has at most one in a scope's own queue.
    by_session: OrdSet<(Queue, SessionKey, RequestId)>,
    /// The length of each queue. An empty queue has no entry.
    lengths: OrdMap<Queue, usize>,
}

impl TableIndex<WaitRow> for WaitIndex {
    fn add(&mut self, key: &WaitKey, row: &WaitRow) {
        self.by_request
            .insert((row.session, row.request_id), key.clone());
        self.by_session
            .insert((key.queue.clone(), row.session, row.request_id));
        let length = self.lengths.get(&key.queue).map_or(1, |length| length + 1);
        self.lengths.insert(key.queue.clone(), length);
    }

    fn remove(&mut self, key: &WaitKey, row: &WaitRow) {
        self.by_request.remove(&(row.session, row.request_id));
        self.by_session
            .remove(&(key.queue.clone(), row.session, row.request_id));
        match self.lengths.get_mut(&key.queue) {
            Some(length) if *length > 1 => *length -= 1,
            Some(_) | None => drop(self.lengths.remove(&key.queue)),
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
    ) -> Option<(Wanted, WaitRow)> {
        let by_request = &self.rows.waits.index.by_request;
        let key = by_request.get(&(session, request_id))?.clone();
        let wanted = self.wanted_by(&key.queue)?;
        self.count_in_session(session, |owned| owned.waits = owned.waits.saturating_sub(1));
        let row = self.rows.waits.remove(&key)?;
        if let Queue::Set(id) = key.queue
            && self.own_queue_length(&key.queue) == 0
        {
            self.set_idle_since(id, Some(self.now_ms));
        }
        Some((wanted, row))
    }

    /// What the waits of a queue want.
    pub(crate) fn wanted_by(&self, queue: &Queue) -> Option<Wanted> {
        match queue {
            Queue::Scope(scope) => Some(Wanted::One(scope.clone())),
            Queue::Set(id) => self.stored_set(*id).cloned().map(Wanted::Any),
        }
    }

    /// The queues whose waits want a scope, beginning with its own.
    pub(crate) fn queues_for(&self, scope: &Scope) -> impl Iterator<Item = Queue> {
        std::iter::once(Queue::Scope(scope.clone())).chain(self.sets_with(scope).map(Queue::Set))
    }

    /// The waits of one queue, in order.
    pub(crate) fn own_queue(&self, queue: Queue) -> impl Iterator<Item = (&WaitKey, &WaitRow)> {
        let first = queue.clone();
        let from = self.rows.waits.iter_from(move |key| key.queue >= first);
        from.take_while(move |(key, _)| key.queue == queue)
    }

    pub(crate) fn own_queue_length(&self, queue: &Queue) -> usize {
        let lengths = &self.rows.waits.index.lengths;
        lengths.get(queue).copied().unwrap_or(0)
    }

    /// All waits that want a scope, in order of arrival.
    pub(crate) fn queue(&self, scope: &Scope) -> impl Iterator<Item = (&WaitKey, &WaitRow)> {
        let queues = self.queues_for(scope);
        let waiting = queues.filter(|queue| self.own_queue_length(queue) > 0);
        waiting
            .map(|queue| self.own_queue(queue))
            .kmerge_by(|(one, _), (other, _)| one.arrival() < other.arrival())
    }

    pub(crate) fn queue_length(&self, scope: &Scope) -> usize {
        let queues = self.queues_for(scope);
        queues.map(|queue| self.own_queue_length(&queue)).sum()
    }

    /// Returns the scopes that begin with `prefix` and have waits, in byte order, with the number
    /// of their waits. A set appears only as its first scope.
    pub fn queues<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a Scope, usize)> {
        let is_reached = move |scope: &Scope| scope.as_str() >= prefix;
        let lengths = &self.rows.waits.index.lengths;
        let single = lengths.iter_from(move |queue| queue.scope().is_none_or(is_reached));
        let single = single.map_while(|(queue, _)| queue.scope());
        let sets = &self.rows.sets.index.waited_for;
        let firsts = sets.iter_from(move |(first, _)| is_reached(first));
        let scopes = single.merge(firsts.map(|(first, _)| first)).dedup();
        scopes
            .take_while(move |scope| scope.as_str().starts_with(prefix))
            .map(|scope| (scope, self.queue_length(scope)))
    }

    /// Returns the lowest request id under which a session waits in a queue.
    pub(crate) fn wait_in(&self, queue: &Queue, session: SessionKey) -> Option<RequestId> {
        let by_session = &self.rows.waits.index.by_session;
        let mut from = by_session.iter_from(|(other, key, _)| (other, *key) >= (queue, session));
        let (other, key, request_id) = from.next()?;
        ((other, *key) == (queue, session)).then_some(*request_id)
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

    /// Returns what a session waits for under a request id.
    #[must_use]
    pub fn wait(&self, session: SessionKey, request_id: RequestId) -> Option<Wanted> {
        let by_request = &self.rows.waits.index.by_request;
        self.wanted_by(&by_request.get(&(session, request_id))?.queue)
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
            since_ms: None,
        };
        AnyRow::Wait(
            WaitKey {
                queue: Queue::Scope(scope("reports/held")),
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

    #[test]
    fn the_stored_form_of_a_wait_for_a_set_never_changes() {
        let AnyRow::Wait(mut key, mut wait) = sample() else {
            unreachable!()
        };
        key.queue = Queue::Set(SetId([5; 16]));
        wait.since_ms = std::num::NonZeroU64::new(1_000);
        assert_row(
            &AnyRow::Wait(key, wait),
            "2223100d180222020804280130b0ea0142100505050505050505050505050505050548e807",
            "04ff05050505050505050505050505050505000000000000000d00000002",
            "e9da804f625abe0e7b2b8441aec31461",
        );
    }
}
