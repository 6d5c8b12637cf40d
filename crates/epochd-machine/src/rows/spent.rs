//! A request id is spent once its grant or wait has ended. This table remembers spent ids, so that
//! a late retry is harmless.

use epoch_core::{RequestId, Scope};

use crate::{
    DecodeError, Format, LoadError, Loader, RowHasher, RowKind, Rule, SessionKey, SessionState,
    State, Stored, field, proto, stored_value,
};

/// How many spent request ids are kept for each session. Older ids are refused as too old.
pub const SPENT_IDS_KEPT: u32 = 1_024;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SpentRow {
    /// `None` if the request was for a set of scopes, and got no grant.
    pub(crate) scope: Option<Scope>,
    pub(crate) spent_as: SpentAs,
}

/// How a request ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SpentAs {
    Grant,
    /// The wait timed out, or its caller disconnected.
    WaitExpired,
    /// The wait was cancelled, perhaps before it began.
    WaitCancelled,
}

impl SpentAs {
    fn number(self) -> u8 {
        match self {
            Self::Grant => 1,
            Self::WaitExpired => 2,
            Self::WaitCancelled => 3,
        }
    }
}

stored_value!(
    SpentAs as u32,
    |spent_as| spent_as.number().into(),
    |number| {
        let mut all = [Self::Grant, Self::WaitExpired, Self::WaitCancelled].into_iter();
        all.find(|spent_as| spent_as.store() == number)
            .ok_or("unknown number")
    }
);

impl RowKind for SpentRow {
    type Key = (SessionKey, RequestId);
    type Message = proto::SpentRow;
    type Index = ();
    const SURVIVES_RESTORE: bool = false;

    fn to_message(&self, (session, request_id): &Self::Key) -> proto::SpentRow {
        proto::SpentRow {
            session: session.store(),
            request_id: request_id.get(),
            scope: self.scope.store(),
            what: self.spent_as.store(),
        }
    }

    fn from_message(row: proto::SpentRow) -> Result<(Self::Key, Self), DecodeError> {
        let scope = field!(row.scope);
        let spent_as = field!(row.what);
        Ok((
            (field!(row.session), field!(row.request_id)),
            Self { scope, spent_as },
        ))
    }

    fn key_bytes((session, request_id): &Self::Key) -> Vec<u8> {
        let request_id = request_id.get().to_be_bytes();
        [&[3][..], &session.to_be_bytes(), &request_id].concat()
    }

    fn hash(&self, (session, request_id): &Self::Key, hasher: &mut RowHasher) {
        hasher.bytes(&[3]).session(*session).u64(request_id.get());
        hasher
            .text(self.scope.as_ref().map_or("", Scope::as_str))
            .bytes(&[self.spent_as.number()]);
    }

    fn load(self, (key, request_id): Self::Key, loader: &mut Loader) -> Result<(), LoadError> {
        let session = loader.state.check_unused(key, Some(request_id))?;
        LoadError::unless(
            session.owned.spent < SPENT_IDS_KEPT,
            "too many spent request ids",
        )?;
        LoadError::unless(
            request_id.get() > session.forgotten,
            "a spent request id was forgotten",
        )?;
        loader
            .state
            .spend(key, request_id, self.scope, self.spent_as);
        Ok(())
    }

    fn format(&self) -> Format {
        Rule::SETS.format_if(self.scope.is_none())
    }
}

impl State {
    /// Remembers how a request ended. Forgets the session's lowest id if it now has too many.
    pub(crate) fn spend(
        &mut self,
        key: SessionKey,
        request_id: RequestId,
        scope: Option<Scope>,
        spent_as: SpentAs,
    ) {
        let old = self
            .rows
            .spent
            .put((key, request_id), SpentRow { scope, spent_as });
        let mut is_full = false;
        self.count_in_session(key, |owned| {
            is_full = old.is_none() && owned.spent == SPENT_IDS_KEPT;
            owned.spent += u32::from(old.is_none() && !is_full);
        });
        if let Some(lowest) = is_full.then(|| self.spent_of(key).next()).flatten() {
            self.rows.spent.remove(&(key, lowest));
            let forget = |session: &mut SessionState| {
                session.forgotten = session.forgotten.max(lowest.get())
            };
            self.rows.sessions.update(&key, forget);
        }
    }

    pub(crate) fn spent_of(&self, session: SessionKey) -> impl Iterator<Item = RequestId> {
        let from = self.rows.spent.iter_from(move |(key, _)| *key >= session);
        from.map_while(move |((key, request_id), _)| (*key == session).then_some(*request_id))
    }

    /// Checks, during loading, that the session exists, and that the request id is not yet used by
    /// a grant, a wait or a row of spent ids.
    pub(crate) fn check_unused(
        &self,
        key: SessionKey,
        request_id: Option<RequestId>,
    ) -> Result<&SessionState, LoadError> {
        let is_used = |id: &RequestId| {
            self.rows.spent.contains_key(&(key, *id))
                || self.rows.waits.index.by_request.contains_key(&(key, *id))
                || self.scope_held_by(key, *id).is_some()
        };
        if let Some(request_id) = request_id.filter(is_used) {
            return Err(LoadError::duplicate(&(key, request_id)));
        }
        let missing = || LoadError::Inconsistent(format!("no session {key:?}"));
        self.rows.sessions.get(&key).ok_or_else(missing)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::AnyRow;
    use crate::tests::golden::{assert_invalid, assert_row, key, request_id, scope};

    pub(crate) fn sample() -> AnyRow {
        let scope = Some(scope("reports/free"));
        let spent_as = SpentAs::WaitExpired;
        AnyRow::Spent((key(3, 1), request_id(5)), SpentRow { scope, spent_as })
    }

    #[test]
    fn the_stored_form_never_changes() {
        assert_row(
            &sample(),
            "1a180a040803100110051a0c7265706f7274732f667265652002",
            "030000000000000003000000010000000000000005",
            "27df459828a5538380169a20ada92d1a",
        );
    }

    #[test]
    fn the_ends_of_a_request_keep_their_numbers() {
        let all = [SpentAs::Grant, SpentAs::WaitExpired, SpentAs::WaitCancelled];
        assert_eq!(all.map(|spent_as| spent_as.store()), [1, 2, 3]);
        assert_invalid::<SpentAs, _>([0, 4, 257]);
    }
}
