//! Scopes: the last epoch of each, and its current grant. A free scope keeps its row only until
//! replicated time has passed its epoch.

use std::sync::Arc;

use epoch_core::{Epoch, Principal, RequestId, Scope};

use crate::map::{OrdMap, OrdSet};
use crate::{
    DecodeError, Format, GrantTerms, Leadership, LoadError, Loader, LockDelay, RowHasher, RowKind,
    Rule, Run, SessionKey, State, Stored, TEST_BOUND, TableIndex, epoch_rule, field, invalid,
    proto,
};

/// Returns the maximum number of current grants, at about 250 bytes each. Scopes in their lock
/// delay count too, because each reserves room for its next holder.
#[must_use]
pub fn grants_max(format: Format) -> usize {
    let first = if cfg!(test) { TEST_BOUND } else { 4_000_000 };
    match Rule::MORE_GRANTS.holds_at(format) {
        true => 2 * first,
        false => first,
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ScopeRow {
    /// The last epoch issued.
    pub(crate) epoch: Epoch,
    pub(crate) status: ScopeStatus,
}

// The documentation states how much memory each held scope takes. A larger row would exceed that
// figure.
const _: () = assert!(size_of::<ScopeRow>() == 48);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ScopeStatus {
    /// Nobody holds the scope. If the lock delay is not 0, nobody can acquire the scope either, and
    /// the delay counts against the limit of the principal that lost the scope.
    Free(LockDelay, Option<Principal>),
    Held(CurrentGrant),
}

/// A scope's current grant. The session key is flattened into two fields, so that the row fits into
/// 48 bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CurrentGrant {
    pub(crate) session_index: u64,
    pub(crate) session_offset: u32,
    /// The request id of the acquire; `None` if the grant was transferred to a session that did not
    /// ask for it.
    pub(crate) request_id: Option<RequestId>,
    /// The log position of the grant.
    pub(crate) index: u64,
    pub(crate) offset: u32,
    pub(crate) origin: Arc<GrantOrigin>,
}

/// The part of a grant that many grants have in common. Within one leadership, all grants with
/// default values in these fields share one allocation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GrantOrigin {
    pub(crate) leadership: Leadership,
    pub(crate) terms: GrantTerms,
    /// The grant that was transferred to make this one.
    pub(crate) before: Option<(SessionKey, Epoch)>,
    /// The highest request id that this grant has used for a record write, and that the record
    /// itself does not remember.
    pub(crate) forgotten_write: Option<RequestId>,
    /// Set once a step has resumed the grant.
    pub(crate) run: Option<Run>,
}

impl GrantOrigin {
    pub(crate) fn plain(leadership: Leadership) -> Arc<Self> {
        let terms = GrantTerms::default();
        let before = None;
        Arc::new(Self {
            leadership,
            terms,
            before,
            forgotten_write: None,
            run: None,
        })
    }

    pub(crate) fn is_plain(&self) -> bool {
        self.before.is_none()
            && self.forgotten_write.is_none()
            && self.run.is_none()
            && self.terms == GrantTerms::default()
    }
}

impl CurrentGrant {
    pub(crate) fn session(&self) -> SessionKey {
        let index = self.session_index;
        let offset = self.session_offset;
        SessionKey { index, offset }
    }
}

impl ScopeRow {
    pub(crate) fn free(epoch: Epoch, delay: LockDelay) -> Self {
        let status = ScopeStatus::Free(delay, None);
        Self { epoch, status }
    }

    pub(crate) fn held(&self) -> Option<&CurrentGrant> {
        match &self.status {
            ScopeStatus::Held(held) => Some(held),
            ScopeStatus::Free(..) => None,
        }
    }

    pub(crate) fn holder(&self) -> Option<SessionKey> {
        self.held().map(CurrentGrant::session)
    }

    /// The lock delay, while it lasts.
    pub(crate) fn delay(&self) -> Option<LockDelay> {
        match self.status {
            ScopeStatus::Free(delay, _) => Some(delay).filter(|delay| !delay.is_zero()),
            ScopeStatus::Held(_) => None,
        }
    }

    fn delayed_for(&self) -> Option<&Principal> {
        match &self.status {
            ScopeStatus::Free(_, owner) => owner.as_ref(),
            ScopeStatus::Held(_) => None,
        }
    }

    /// Whether the scope is neither held nor in its lock delay.
    pub(crate) fn is_available(&self) -> bool {
        self.status == ScopeStatus::Free(LockDelay::default(), None)
    }
}

impl Stored<proto::HeldRow> for CurrentGrant {
    fn store(&self) -> proto::HeldRow {
        let origin = &self.origin;
        proto::HeldRow {
            session: self.session().store(),
            request_id: self.request_id.store(),
            index: self.index,
            offset: self.offset,
            term: origin.leadership.term,
            node: origin.leadership.node,
            terms: origin.terms.store(),
            before_session: origin.before.map(|(key, _)| key.store()),
            before_epoch: origin.before.map_or(0, |(_, epoch)| epoch.get()),
            forgotten_write: origin.forgotten_write.store(),
            run: origin.run.map(|run| run.store()),
        }
    }

    fn parse_stored(held: proto::HeldRow) -> Result<Self, DecodeError> {
        let (session, term, node): (SessionKey, _, _) =
            (field!(held.session), held.term, held.node);
        let origin = GrantOrigin {
            leadership: Leadership { term, node },
            terms: field!(held.terms),
            before: match (held.before_session, held.before_epoch) {
                (None, 0) => None,
                _ => Some((field!(held.before_session), field!(held.before_epoch))),
            },
            forgotten_write: field!(held.forgotten_write),
            run: held.run.map(Run::parse_stored).transpose()?,
        };
        Ok(Self {
            session_index: session.index,
            session_offset: session.offset,
            request_id: field!(held.request_id),
            index: held.index,
            offset: held.offset,
            origin: Arc::new(origin),
        })
    }
}

impl RowKind for ScopeRow {
    type Key = Scope;
    type Message = proto::ScopeRow;
    type Index = ScopeIndex;
    // The rows are not copied as they are: `State::restored` keeps the epochs and ends the grants.
    const SURVIVES_RESTORE: bool = false;

    fn to_message(&self, scope: &Scope) -> proto::ScopeRow {
        proto::ScopeRow {
            scope: scope.store(),
            epoch: self.epoch.get(),
            held: self.held().map(Stored::store),
            lock_delay_ms: self.delay().map_or(0, LockDelay::ms),
            delayed_for: self.delayed_for().map(Stored::store),
        }
    }

    fn from_message(row: proto::ScopeRow) -> Result<(Scope, Self), DecodeError> {
        let status = match field!(row.held) {
            _ if row.lock_delay_ms == 0 && row.delayed_for.is_some() => {
                return Err(invalid(
                    "a scope without a lock delay is delayed for a principal",
                ));
            }
            None => ScopeStatus::Free(field!(row.lock_delay_ms), field!(row.delayed_for)),
            Some(held) if row.lock_delay_ms == 0 => ScopeStatus::Held(held),
            Some(_) => return Err(invalid("a held scope has a lock delay")),
        };
        let epoch = field!(row.epoch);
        Ok((field!(row.scope), Self { epoch, status }))
    }

    fn key_bytes(scope: &Scope) -> Vec<u8> {
        [&[2], scope.as_str().as_bytes()].concat()
    }

    fn hash(&self, scope: &Scope, hasher: &mut RowHasher) {
        hasher.bytes(&[2]).text(scope.as_str());
        hasher.u64(self.epoch.get()).flag(self.held().is_some());
        let Some(held) = self.held() else {
            hasher.u64(self.delay().map_or(0, LockDelay::ms));
            // Hash the owner without a presence flag, so that the rows of earlier formats keep
            // their hash.
            if let Some(owner) = self.delayed_for() {
                hasher.text(owner.as_str());
            }
            return;
        };
        let GrantOrigin {
            leadership,
            terms,
            before,
            forgotten_write,
            run,
        } = &*held.origin;
        hasher.session(held.session());
        hasher.u64(held.request_id.map_or(0, RequestId::get));
        hasher.u64(held.index).u32(held.offset);
        terms.hash(hasher.u64(leadership.term).u64(leadership.node));
        hasher.flag(before.is_some());
        if let Some((session, epoch)) = before {
            hasher.session(*session).u64(epoch.get());
        }
        // Hash the id without a presence flag, so that the rows of earlier formats keep their hash.
        if let Some(request_id) = forgotten_write {
            hasher.u64(request_id.get());
        }
        if let Some(run) = run {
            hasher.u64(run.first_epoch.get()).u64(run.floor.get());
        }
    }

    fn load(mut self, scope: Scope, loader: &mut Loader) -> Result<(), LoadError> {
        if let ScopeStatus::Held(held) = &mut self.status {
            loader.state.check_unused(held.session(), held.request_id)?;
            if held.origin.is_plain() {
                let shared = loader.origins.entry(held.origin.leadership);
                held.origin = Arc::clone(shared.or_insert_with(|| Arc::clone(&held.origin)));
            }
        }
        let old = loader.state.replace_scope(&scope, Some(self));
        old.map_or(Ok(()), |_| Err(LoadError::duplicate(&scope)))
    }

    fn format(&self) -> Format {
        match self.held() {
            Some(held) if held.origin.run.is_some() => Rule::STEPS.since,
            Some(held) => Rule::ORDERED_WRITES.format_if(held.origin.forgotten_write.is_some()),
            None => Rule::DELAY_OWNERS.format_if(self.delayed_for().is_some()),
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ScopeIndex {
    /// Current grants by session and request id.
    pub(crate) grants: OrdSet<(SessionKey, Option<RequestId>, Scope)>,
    /// The available scopes, ordered by last epoch, so that the scopes that can be forgotten come
    /// first.
    pub(crate) free: OrdSet<(Epoch, Scope)>,
    /// Scopes in their lock delay.
    pub(crate) delayed: OrdSet<Scope>,
    /// How many lock delays count against each principal. Principals with none have no entry.
    delays: OrdMap<Principal, u32>,
}

impl TableIndex<ScopeRow> for ScopeIndex {
    fn add(&mut self, scope: &Scope, row: &ScopeRow) {
        if let Some(owner) = row.delayed_for() {
            let delays = self.delays.get(owner).map_or(1, |delays| delays + 1);
            self.delays.insert(owner.clone(), delays);
        }
        let scope = scope.clone();
        match row.held() {
            Some(held) => self.grants.insert((held.session(), held.request_id, scope)),
            None if row.is_available() => self.free.insert((row.epoch, scope)),
            None => self.delayed.insert(scope),
        }
    }

    fn remove(&mut self, scope: &Scope, row: &ScopeRow) {
        if let Some(owner) = row.delayed_for() {
            match self.delays.get_mut(owner) {
                Some(delays) if *delays > 1 => *delays -= 1,
                Some(_) | None => drop(self.delays.remove(owner)),
            }
        }
        let scope = scope.clone();
        match row.held() {
            Some(held) => self
                .grants
                .remove(&(held.session(), held.request_id, scope)),
            None if row.is_available() => self.free.remove(&(row.epoch, scope)),
            None => self.delayed.remove(&scope),
        }
    }
}

impl State {
    /// Stores a scope's row. If the scope is available, and replicated time already guarantees a
    /// higher next epoch, the row is not needed, and is removed instead.
    pub(crate) fn put_scope(&mut self, scope: &Scope, row: ScopeRow) -> Option<ScopeRow> {
        let needless = row.is_available() && epoch_rule::forgettable(row.epoch, self.now_ms);
        self.replace_scope(scope, (!needless).then_some(row))
    }

    /// Stores the state of the run that holds a scope.
    pub(crate) fn set_run(&mut self, scope: &Scope, run: Run) {
        let (scope, row) = self.scope_row(scope);
        let scope = scope.clone();
        if let Some(mut row) = row.cloned()
            && let ScopeStatus::Held(held) = &mut row.status
        {
            Arc::make_mut(&mut held.origin).run = Some(run);
            self.rows.scopes.put(scope, row);
        }
    }

    /// A planted bug: removes the rows of all free scopes, whatever the time.
    #[cfg(feature = "planted-bugs")]
    pub fn forget_free_scopes(&mut self) {
        while let Some((_, scope)) = self.rows.scopes.index.free.first().cloned() {
            self.rows.scopes.remove(&scope);
        }
    }

    /// Puts or removes a scope's row, and keeps its holders' totals in step.
    pub(crate) fn replace_scope(
        &mut self,
        scope: &Scope,
        row: Option<ScopeRow>,
    ) -> Option<ScopeRow> {
        let grant_of = |row: &ScopeRow| Some((row.holder()?, row.epoch));
        if let Some((session, epoch)) = row.as_ref().and_then(grant_of) {
            self.count_in_session(session, |owned| {
                owned.grants += 1;
                owned.digest = owned.digest.with(scope.as_str(), epoch);
            });
        }
        let old = match row {
            Some(row) => self.rows.scopes.put(scope.clone(), row),
            None => self.rows.scopes.remove(scope),
        };
        if let Some((session, epoch)) = old.as_ref().and_then(grant_of) {
            self.count_in_session(session, |owned| {
                owned.grants = owned.grants.saturating_sub(1);
                owned.digest = owned.digest.without(scope.as_str(), epoch);
            });
        }
        old
    }

    /// Returns the table's own copy of a name, so that all rows of a scope share one allocation.
    pub(crate) fn interned(&self, scope: &Scope) -> Scope {
        self.scope_row(scope).0.clone()
    }

    /// Returns the [interned](Self::interned) name and the row, in one lookup.
    pub(crate) fn scope_row<'a>(&'a self, scope: &'a Scope) -> (&'a Scope, Option<&'a ScopeRow>) {
        let (name, row) = self.rows.scopes.get_key_value(scope).unzip();
        (name.unwrap_or(scope), row)
    }

    pub(crate) fn last_epoch(&self, scope: &Scope) -> Option<Epoch> {
        self.rows.scopes.get(scope).map(|row| row.epoch)
    }

    /// Returns the number of current grants plus scopes in their lock delay, which [`grants_max`]
    /// limits.
    pub(crate) fn grants_and_delays(&self) -> usize {
        let index = &self.rows.scopes.index;
        index.grants.len() + index.delayed.len()
    }

    /// Returns the scope that a session holds under a request id.
    pub(crate) fn scope_held_by(
        &self,
        session: SessionKey,
        request_id: RequestId,
    ) -> Option<&Scope> {
        let grants = &self.rows.scopes.index.grants;
        let wanted = (session, Some(request_id));
        let (key, id, scope) = grants
            .iter_from(|&(key, id, _)| (key, id) >= wanted)
            .next()?;
        ((*key, *id) == wanted).then_some(scope)
    }

    /// Returns the scopes that a session holds, ordered by request id, starting after `after`.
    pub(crate) fn grants_of(
        &self,
        session: SessionKey,
        after: Option<(Option<RequestId>, Scope)>,
    ) -> impl Iterator<Item = &Scope> {
        let from = self
            .rows
            .scopes
            .index
            .grants
            .iter_from(move |(key, id, scope)| {
                let after = after.as_ref().map(|(id, scope)| (id, scope));
                (*key, Some((id, scope))) > (session, after)
            });
        from.map_while(move |(key, _, scope)| (*key == session).then_some(scope))
    }

    /// Returns every scope in its lock delay, with the epoch that expired.
    pub fn delays(&self) -> impl Iterator<Item = (Scope, Epoch, LockDelay)> {
        self.delays_after("")
    }

    /// Returns the scopes in their lock delay whose names sort after `after`.
    pub fn delays_after(&self, after: &str) -> impl Iterator<Item = (Scope, Epoch, LockDelay)> {
        let delayed = &self.rows.scopes.index.delayed;
        delayed
            .iter_from(move |scope| scope.as_str() > after)
            .filter_map(|scope| {
                let row = self.rows.scopes.get(scope)?;
                Some((scope.clone(), row.epoch, row.delay()?))
            })
    }

    /// How many lock delays count against a principal's limit.
    #[must_use]
    pub fn delays_of(&self, principal: &Principal) -> u32 {
        let delays = self.rows.scopes.index.delays.get(principal);
        delays.copied().unwrap_or(0)
    }

    /// Returns the principal against whose limit a session's lock delays count.
    pub(crate) fn delay_owner(&self, session: SessionKey) -> Option<Principal> {
        let owner = self.principal_of(session);
        owner.filter(|_| self.follows(Rule::DELAY_OWNERS)).cloned()
    }

    /// Returns the epoch that expired, if the scope is in its lock delay.
    #[must_use]
    pub fn delay(&self, scope: &Scope) -> Option<Epoch> {
        let row = self.rows.scopes.get(scope)?;
        row.delay().map(|_| row.epoch)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::AnyRow;
    use crate::tests::golden::{assert_row, epoch, grant_terms, key, request_id, scope};

    pub(crate) fn sample() -> AnyRow {
        let origin = GrantOrigin {
            leadership: Leadership { term: 6, node: 2 },
            terms: grant_terms(),
            before: Some((key(2, 0), epoch(0))),
            forgotten_write: None,
            run: None,
        };
        let status = ScopeStatus::Held(CurrentGrant {
            session_index: 3,
            session_offset: 1,
            request_id: Some(request_id(9)),
            index: 12,
            offset: 5,
            origin: Arc::new(origin),
        });
        AnyRow::Scope(
            scope("reports/held"),
            ScopeRow {
                epoch: epoch(1),
                status,
            },
        )
    }

    #[test]
    fn the_stored_form_never_changes() {
        assert_row(
            &sample(),
            "12420a0c7265706f7274732f68656c64108180808a978ca3031a290a04080310011009180c200528\
             0630023a0a088827120572756e203742020802488080808a978ca303",
            "027265706f7274732f68656c64",
            "e3667035683b76a2c84d0df1db01f807",
        );
    }

    #[test]
    fn the_stored_form_of_a_delayed_scope_never_changes() {
        let row = ScopeRow::free(epoch(2), LockDelay::from_ms(9_000).unwrap());
        assert_row(
            &AnyRow::Scope(scope("a"), row),
            "120f0a0161108280808a978ca30320a846",
            "0261",
            "ee0e01804090897880a62dc493380338",
        );
    }

    #[test]
    fn the_owner_of_a_lock_delay_needs_format_4() {
        let status = ScopeStatus::Free(LockDelay::from_ms(9_000).unwrap(), "b".parse().ok());
        let row = AnyRow::Scope(
            scope("a"),
            ScopeRow {
                epoch: epoch(2),
                status,
            },
        );
        assert!(row.encode().ends_with(b"\x20\xa8\x46\x2a\x01b"));
        assert_eq!(AnyRow::decode(&row.encode(), Format::FOURTH).unwrap(), row);
        AnyRow::decode(&row.encode(), Format::THIRD).unwrap_err();
    }

    #[test]
    fn a_run_needs_format_6() {
        let AnyRow::Scope(scope, row) = sample() else {
            unreachable!()
        };
        let mut message = row.to_message(&scope);
        let (first_epoch, floor) = (epoch(0).get(), 2);
        message.held.as_mut().unwrap().run = Some(proto::Run { first_epoch, floor });
        let row = AnyRow::Scope(scope, ScopeRow::from_message(message).unwrap().1);
        assert_row(
            &row,
            "124f0a0c7265706f7274732f68656c64108180808a978ca3031a360a04080310011009180c200528\
             0630023a0a088827120572756e203742020802488080808a978ca3035a0b088080808a978ca3031002",
            "027265706f7274732f68656c64",
            "82b5eae0c39cb3b3b34dd7fce79baa8c",
        );
        AnyRow::decode(&row.encode(), Format::FIFTH).unwrap_err();
    }

    #[test]
    fn a_forgotten_write_needs_format_5() {
        let AnyRow::Scope(scope, row) = sample() else {
            unreachable!()
        };
        let mut message = row.to_message(&scope);
        message.held.as_mut().unwrap().forgotten_write = 7;
        let row = AnyRow::Scope(scope, ScopeRow::from_message(message).unwrap().1);
        assert_row(
            &row,
            "12440a0c7265706f7274732f68656c64108180808a978ca3031a2b0a04080310011009180c200528\
             0630023a0a088827120572756e203742020802488080808a978ca3035007",
            "027265706f7274732f68656c64",
            "6d31e68f711ec49376cd551d556b933c",
        );
        AnyRow::decode(&row.encode(), Format::FOURTH).unwrap_err();
    }

    #[test]
    fn parts_that_contradict_each_other_are_refused() {
        let AnyRow::Scope(scope, row) = sample() else {
            unreachable!()
        };
        let changes: [fn(&mut proto::ScopeRow); 4] = [
            |row| row.delayed_for = Some("a".to_owned()),
            |row| row.lock_delay_ms = 1,
            |row| row.held.as_mut().unwrap().before_epoch = 0,
            |row| row.held.as_mut().unwrap().before_session = None,
        ];
        for change in changes {
            let mut message = row.to_message(&scope);
            change(&mut message);
            ScopeRow::from_message(message).unwrap_err();
        }
    }
}
