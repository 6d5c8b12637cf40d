//! Sessions, keyed by the log position of their open. A session that has ended keeps its row until
//! all the rows that it owns have been removed ("swept").

use std::sync::Arc;

use epoch_core::{
    AttemptNumber, GrantsDigest, Holder, OpenId, Principal, RequestId, SessionHash, SessionId,
};

use crate::map::{Direct, MapKey, OrdMap, OrdSet};
use crate::{
    AttemptTerms, DecodeError, Format, LoadError, Loader, RowHasher, RowKind, Rule, SessionAttempt,
    State, Stored, TEST_BOUND, TableIndex, TaskKey, Ttl, Usage, field, proto, required,
    stored_struct, stored_value,
};

/// The maximum number of live sessions. It bounds memory.
pub const SESSIONS_MAX: usize = if cfg!(test) { TEST_BOUND } else { 1_000_000 };

/// Identifies a session within the state machine, by the log position of the command that opened
/// it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct SessionKey {
    /// The log index.
    pub index: u64,
    /// The offset in the batch.
    pub offset: u32,
}

impl MapKey for SessionKey {
    type Search = Direct;
}

impl SessionKey {
    /// The session's full id.
    #[must_use]
    pub fn with(self, open_id: OpenId) -> SessionId {
        let Self { index, offset } = self;
        SessionId {
            open_id,
            index,
            offset,
        }
    }

    pub(crate) fn to_be_bytes(self) -> Vec<u8> {
        [&self.index.to_be_bytes()[..], &self.offset.to_be_bytes()].concat()
    }
}

impl From<&SessionId> for SessionKey {
    fn from(&SessionId { index, offset, .. }: &SessionId) -> Self {
        Self { index, offset }
    }
}

stored_struct!(SessionKey as SessionKey { index, offset });

impl Stored<Option<proto::SessionRef>> for SessionId {
    fn store(&self) -> Option<proto::SessionRef> {
        let open_id = self.open_id.store();
        let key = SessionKey::from(self).store();
        Some(proto::SessionRef { open_id, key })
    }

    fn parse_stored(stored: Option<proto::SessionRef>) -> Result<Self, DecodeError> {
        let session = required(stored)?;
        Ok(SessionKey::with(
            field!(session.key),
            field!(session.open_id),
        ))
    }
}

/// How a session has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ending {
    pub(crate) expired: bool,
    pub(crate) stalled: bool,
}

stored_value!(
    Option<Ending> as u32,
    |ending| ending.map_or(0, |end| 1 + u32::from(end.expired) + 2 * u32::from(end.stalled)),
    |number| {
        let expired = matches!(number, 2 | 4);
        let stalled = number > 2;
        let ending = (number > 0).then_some(Ending { expired, stalled });
        (number <= 4).then_some(ending).ok_or("unknown number")
    }
);

/// A session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionState {
    /// The id that the client chose for the session's open.
    pub open_id: OpenId,
    /// The holder that the session acts for.
    pub holder: Holder,
    /// The session's time to live.
    pub ttl: Ttl,
    /// How long keepalives may renew the session without reporting progress.
    pub stall_limit: Option<Ttl>,
    /// The principal that opened the session, if that is known.
    pub principal: Option<Principal>,
    /// The SHA-256 thumbprint (RFC 7638) of the holder's key.
    pub holder_key: Option<[u8; 32]>,
    /// The task's attempt that the session belongs to. It is behind a pointer, because most
    /// sessions have none.
    pub attempt: Option<Arc<SessionAttempt>>,
    /// The highest forgotten request id, or 0.
    pub forgotten: u64,
    /// How the session ended; `None` while it is live.
    pub ending: Option<Ending>,
    /// Totals of what the session owns. They are derived from other tables, and neither stored nor
    /// hashed.
    pub owned: SessionTotals,
}

impl SessionState {
    /// The attempt that the session belongs to.
    #[must_use]
    pub fn attempt_terms(&self) -> Option<&AttemptTerms> {
        Some(&self.attempt.as_ref()?.terms)
    }

    /// The task that the session belongs to.
    #[must_use]
    pub fn task(&self) -> Option<TaskKey> {
        Some(TaskKey::new(
            self.principal.as_ref(),
            &self.attempt_terms()?.task,
        ))
    }

    /// Whether the session's holder has closed it, and so has stopped working.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.ending.is_some_and(|ending| !ending.expired)
    }
}

/// What a session owns in other tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SessionTotals {
    /// Current grants.
    pub grants: u32,
    /// The digest of the current grants.
    pub digest: GrantsDigest,
    /// Queued acquires.
    pub waits: u32,
    pub(crate) spent: u32,
}

impl SessionTotals {
    fn size(self) -> u32 {
        self.grants.saturating_add(self.waits)
    }
}

impl RowKind for SessionState {
    type Key = SessionKey;
    type Message = proto::SessionRow;
    type Index = SessionIndex;
    const SURVIVES_RESTORE: bool = false;

    fn to_message(&self, key: &SessionKey) -> proto::SessionRow {
        proto::SessionRow {
            key: key.store(),
            open_id: self.open_id.store(),
            holder: self.holder.store(),
            ttl_ms: self.ttl.store(),
            forgotten: self.forgotten,
            stall_limit_ms: self.stall_limit.store(),
            principal: self.principal.store(),
            holder_key: self.holder_key.store(),
            ending: self.ending.store(),
            attempt: self.attempt.store(),
        }
    }

    fn from_message(row: proto::SessionRow) -> Result<(SessionKey, Self), DecodeError> {
        let forgotten: Option<RequestId> = field!(row.forgotten);
        let session = Self {
            open_id: field!(row.open_id),
            holder: field!(row.holder),
            ttl: field!(row.ttl_ms),
            stall_limit: field!(row.stall_limit_ms),
            principal: field!(row.principal),
            holder_key: field!(row.holder_key),
            attempt: field!(row.attempt),
            forgotten: forgotten.map_or(0, RequestId::get),
            ending: field!(row.ending),
            owned: SessionTotals::default(),
        };
        Ok((field!(row.key), session))
    }

    fn key_bytes(key: &SessionKey) -> Vec<u8> {
        [vec![1], key.to_be_bytes()].concat()
    }

    fn hash(&self, key: &SessionKey, hasher: &mut RowHasher) {
        hasher.bytes(&[1]).session(*key);
        hasher.bytes(self.open_id.0.as_bytes());
        hasher.text(self.holder.as_str()).u64(self.ttl.ms());
        hasher.u64(self.stall_limit.map_or(0, Ttl::ms));
        hasher
            .u64(self.forgotten)
            .principal(self.principal.as_ref());
        hasher.flag(self.holder_key.is_some());
        hasher.bytes(self.holder_key.as_ref().map_or(&[], |key| key));
        // Hash the ending without a presence flag, so that the rows of earlier formats keep their
        // hash.
        if Rule::BOUNDED_ENDS.holds_at(self.format()) {
            hasher.u32(self.ending.store());
        }
        if let Some(attempt) = &self.attempt {
            attempt.hash(hasher);
        }
    }

    fn load(self, key: SessionKey, loader: &mut Loader) -> Result<(), LoadError> {
        if let Some(attempt) = self.attempt.as_ref().filter(|_| self.ending.is_none()) {
            let other = self
                .task()
                .and_then(|task| loader.state.highest_attempt(&task));
            let is_alone = other.is_none_or(|other| other == attempt.terms.number);
            LoadError::unless(
                is_alone && attempt.replaced_by.is_none(),
                "a replaced attempt has a live session",
            )?;
            let beside = self
                .task()
                .and_then(|task| loader.state.running_attempt(&task));
            LoadError::unless(
                beside.is_none_or(|beside| beside.is_remembered() == attempt.terms.is_remembered()),
                "the sessions of a task disagree on whether it is remembered",
            )?;
        }
        let sessions = &mut loader.state.rows.sessions;
        let opened = (self.principal.clone(), self.open_id);
        if self.ending.is_none() && sessions.index.open_ids.contains_key(&opened) {
            return Err(LoadError::duplicate(&opened));
        }
        sessions.put_new(key, self)
    }

    fn format(&self) -> Format {
        let of_ending = Rule::BOUNDED_ENDS.format_if(self.ending.is_some());
        of_ending.max(AttemptTerms::format_of(self.attempt_terms()))
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SessionIndex {
    /// The live sessions, by principal and open id. Each principal has its own open ids, so no
    /// principal can find another's session by its open id.
    pub(crate) open_ids: OrdMap<(Option<Principal>, OpenId), SessionKey>,
    /// Live sessions, by the first bytes of their public hash.
    hashes: OrdSet<(u64, SessionKey)>,
    /// The sessions that have ended, ordered by how many grants and waits they have left.
    ending: OrdSet<(u32, SessionKey)>,
    /// The sessions that have a task, by task and by whether they have ended.
    by_task: OrdSet<(TaskKey, bool, SessionKey)>,
    /// Each principal's usage. A principal without sessions has no entry.
    pub(crate) usage: OrdMap<Principal, Usage>,
    /// How many tasks have live sessions of an attempt that will be remembered.
    pub(crate) retried_tasks: crate::TaskCounts,
}

impl SessionIndex {
    fn of_task(&self, task: &TaskKey, has_ended: bool) -> impl Iterator<Item = SessionKey> {
        let wanted = (task, has_ended);
        self.by_task
            .iter_from(move |(task, has_ended, _)| (task, *has_ended) >= wanted)
            .take_while(move |(task, has_ended, _)| (task, *has_ended) == wanted)
            .map(|(.., session)| *session)
    }

    /// Counts a retried task in or out, if `session` is its only live session. `by_task` must not
    /// contain that session.
    fn count_task(
        &mut self,
        task: &TaskKey,
        session: &SessionState,
        operation: fn(usize, usize) -> usize,
    ) {
        let is_retry = session
            .attempt_terms()
            .is_some_and(AttemptTerms::is_remembered);
        if is_retry && session.ending.is_none() && self.of_task(task, false).next().is_none() {
            self.retried_tasks.count(&task.principal, operation);
        }
    }

    /// Adds a session to its principal's usage, or subtracts it. No count comes near 2^32.
    fn count(&mut self, session: &SessionState, operation: fn(u32, u32) -> u32) {
        let Some(principal) = &session.principal else {
            return;
        };
        let mut usage = self.usage.get(principal).copied().unwrap_or_default();
        usage.sessions = operation(usage.sessions, 1);
        usage.grants = operation(usage.grants, session.owned.grants);
        usage.waits = operation(usage.waits, session.owned.waits);
        match usage.sessions {
            0 => self.usage.remove(principal),
            _ => self.usage.insert(principal.clone(), usage),
        };
    }
}

impl TableIndex<SessionState> for SessionIndex {
    fn add(&mut self, key: &SessionKey, row: &SessionState) {
        self.count(row, u32::saturating_add);
        if let Some(task) = row.task() {
            self.count_task(&task, row, usize::saturating_add);
            self.by_task.insert((task, row.ending.is_some(), *key));
        }
        if row.ending.is_some() {
            return self.ending.insert((row.owned.size(), *key));
        }
        self.open_ids
            .insert((row.principal.clone(), row.open_id), *key);
        self.hashes
            .insert((hash_start(&key.with(row.open_id).hash()), *key));
    }

    fn remove(&mut self, key: &SessionKey, row: &SessionState) {
        self.count(row, u32::saturating_sub);
        if let Some(task) = row.task() {
            self.by_task
                .remove(&(task.clone(), row.ending.is_some(), *key));
            self.count_task(&task, row, usize::saturating_sub);
        }
        if row.ending.is_some() {
            return self.ending.remove(&(row.owned.size(), *key));
        }
        self.open_ids.remove(&(row.principal.clone(), row.open_id));
        self.hashes
            .remove(&(hash_start(&key.with(row.open_id).hash()), *key));
    }
}

fn hash_start(hash: &SessionHash) -> u64 {
    hash.0.first_chunk().copied().map_or(0, u64::from_be_bytes)
}

impl State {
    /// Every live session.
    pub fn sessions(&self) -> impl Iterator<Item = (SessionKey, &SessionState)> {
        let all = self.sessions_after(None);
        all.filter(|(_, session)| session.ending.is_none())
    }

    /// Returns the sessions after `after`, including those that have ended and are not swept yet.
    pub fn sessions_after(
        &self,
        after: Option<SessionKey>,
    ) -> impl Iterator<Item = (SessionKey, &SessionState)> {
        let later = self.rows.sessions.iter_from(move |key| Some(*key) > after);
        later.map(|(key, session)| (*key, session))
    }

    /// The live sessions of a task.
    pub fn sessions_of_task(&self, task: &TaskKey) -> impl Iterator<Item = SessionKey> {
        self.rows.sessions.index.of_task(task, false)
    }

    /// Whether a session of this task has ended, and still has grants.
    #[must_use]
    pub fn is_freeing_scopes_of(&self, task: &TaskKey) -> bool {
        let mut ended = self.rows.sessions.index.of_task(task, true);
        ended.any(|session| self.owned_by(session).grants > 0)
    }

    /// If a higher attempt has ended this session, returns that attempt's number. The number is
    /// known only until the session's row has been swept away.
    pub(crate) fn replaced_by(&self, session: SessionKey) -> Option<AttemptNumber> {
        self.rows
            .sessions
            .get(&session)?
            .attempt
            .as_ref()?
            .replaced_by
    }

    /// Whether a session that has ended still owns rows.
    #[must_use]
    pub fn needs_sweep(&self) -> bool {
        self.rows.sessions.index.ending.first().is_some()
    }

    /// This session, if it has ended and is not swept yet.
    #[must_use]
    pub fn ending_session(&self, id: &SessionId) -> Option<&SessionState> {
        let session = self.rows.sessions.get(&SessionKey::from(id));
        session.filter(|session| session.open_id == id.open_id && session.ending.is_some())
    }

    pub(crate) fn smallest_ending(&self) -> Option<(SessionKey, Ending)> {
        let (_, key) = self.rows.sessions.index.ending.first()?;
        Some((*key, self.rows.sessions.get(key)?.ending?))
    }

    pub(crate) fn owned_by(&self, key: SessionKey) -> SessionTotals {
        let session = self.rows.sessions.get(&key);
        session.map(|session| session.owned).unwrap_or_default()
    }

    /// Whether the session is live.
    #[must_use]
    pub fn has(&self, session: SessionKey) -> bool {
        let session = self.rows.sessions.get(&session);
        session.is_some_and(|session| session.ending.is_none())
    }

    /// A live session. The open id must match too: after a disk rollback, another session can have
    /// the same log position.
    #[must_use]
    pub fn session(&self, id: &SessionId) -> Option<&SessionState> {
        let session = self.rows.sessions.get(&SessionKey::from(id));
        session.filter(|session| session.open_id == id.open_id && session.ending.is_none())
    }

    /// Returns the holder and the full id of a session, live or not.
    pub(crate) fn holder_of(&self, key: SessionKey) -> Option<(Holder, SessionId)> {
        let session = self.rows.sessions.get(&key)?;
        Some((session.holder.clone(), key.with(session.open_id)))
    }

    pub(crate) fn principal_of(&self, key: SessionKey) -> Option<&Principal> {
        self.rows.sessions.get(&key)?.principal.as_ref()
    }

    /// The live session with this public hash.
    pub(crate) fn session_by_hash(&self, hash: &SessionHash) -> Option<SessionKey> {
        let start = hash_start(hash);
        let from = self
            .rows
            .sessions
            .index
            .hashes
            .iter_from(|(other, _)| *other >= start);
        let keys = from.take_while(|(other, _)| *other == start);
        let matches = |key: &SessionKey| {
            self.holder_of(*key)
                .is_some_and(|(_, id)| id.hash() == *hash)
        };
        keys.map(|(_, key)| *key).find(matches)
    }

    /// Updates a session's totals, and its principal's usage, after a change in another table.
    pub(crate) fn count_in_session(
        &mut self,
        key: SessionKey,
        change: impl FnOnce(&mut SessionTotals),
    ) {
        if let Some((session, index)) = self.rows.sessions.derived_mut(&key) {
            let before = session.owned;
            change(&mut session.owned);
            if session.ending.is_some() {
                index.ending.remove(&(before.size(), key));
                index.ending.insert((session.owned.size(), key));
            }
            let principal = session.principal.as_ref();
            if let Some(usage) = principal.and_then(|principal| index.usage.get_mut(principal)) {
                usage.grants = (usage.grants + session.owned.grants).saturating_sub(before.grants);
                usage.waits = (usage.waits + session.owned.waits).saturating_sub(before.waits);
            }
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::AnyRow;
    use crate::tests::golden::{assert_invalid, assert_row, attempt, key, principal};
    use uuid::Uuid;

    pub(crate) fn sample() -> AnyRow {
        let session = SessionState {
            open_id: OpenId(Uuid::from_u128(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10)),
            holder: Holder::parse("agent/\u{e9}").unwrap(),
            ttl: Ttl::from_ms(10_000).unwrap(),
            stall_limit: Ttl::from_ms(60_000).ok(),
            principal: Some(principal("agent")),
            holder_key: Some([0x33; 32]),
            attempt: None,
            forgotten: 4,
            ending: None,
            owned: SessionTotals::default(),
        };
        AnyRow::Session(key(3, 1), session)
    }

    #[test]
    fn the_stored_form_never_changes() {
        assert_row(
            &sample(),
            "0a540a040803100112100102030405060708090a0b0c0d0e0f101a086167656e742fc3a920904e28\
             0430e0d4033a056167656e7442203333333333333333333333333333333333333333333333333333\
             333333333333",
            "01000000000000000300000001",
            "e35b70bca9ad35e005c65cf79addb539",
        );
    }

    #[test]
    fn the_ends_of_a_session_keep_their_numbers_and_need_format_4() {
        let ends = [(false, false), (true, false), (false, true), (true, true)];
        for ((expired, stalled), number) in ends.into_iter().zip(1..) {
            let ending = Some(Ending { expired, stalled });
            assert_eq!(ending.store(), number);
            let AnyRow::Session(key, session) = sample() else {
                unreachable!()
            };
            let row = AnyRow::Session(key, SessionState { ending, ..session });
            assert!(
                row.encode()
                    .ends_with(&[0x48, u8::try_from(number).unwrap()])
            );
            assert_eq!(AnyRow::decode(&row.encode(), Format::FOURTH).unwrap(), row);
            AnyRow::decode(&row.encode(), Format::THIRD).unwrap_err();
        }
        assert_invalid::<Option<Ending>, u32>([5]);
    }

    #[test]
    fn an_attempt_keeps_its_stored_form_and_needs_format_4() {
        let AnyRow::Session(key, mut session) = sample() else {
            unreachable!()
        };
        session.holder_key = None;
        session.attempt = Some(Arc::new(SessionAttempt {
            terms: attempt("t", 2),
            replaced_by: AttemptNumber::new(3).ok(),
        }));
        let row = AnyRow::Session(key, session);
        AnyRow::decode(&row.encode(), Format::THIRD).unwrap_err();
        assert_row(
            &row,
            "0a400a040803100112100102030405060708090a0b0c0d0e0f101a086167656e742fc3a920904e28\
             0430e0d4033a056167656e74520c0a080a0174100218e8071003",
            "01000000000000000300000001",
            "33322cb1887c0403e80f259d47bfa3df",
        );
    }

    #[test]
    fn a_session_id_needs_all_its_parts() {
        let id = |open_id, key| Some(proto::SessionRef { open_id, key });
        assert_invalid::<SessionId, _>([
            None,
            id(vec![7; 16], None),
            id(vec![], key(1, 0).store()),
        ]);
    }
}
