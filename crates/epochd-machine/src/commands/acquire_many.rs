//! Acquiring several scopes at once.

use epoch_core::{RequestId, Scope, SessionId};

use crate::{
    Applying, CommandError, CommandKind, CommandResult, GrantTerms, Outcome, RequestStatus,
    SessionKey, Stored, Wanted, stored_struct, stored_value,
};

/// Grants all of the scopes, or none of them. It never waits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcquireMany {
    /// The scopes.
    pub scopes: Scopes,
    /// The caller's session.
    pub session: SessionId,
    /// The request id for the first scope. The other scopes use the consecutive ids after it.
    pub request_id: RequestId,
    /// The lock delay and metadata.
    pub terms: GrantTerms,
}

stored_struct!(AcquireMany as AcquireMany { scopes, session, request_id, terms });

impl CommandKind for AcquireMany {
    fn scopes(&self) -> &[Scope] {
        &self.scopes.0
    }

    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        let key = SessionKey::from(&self.session);
        self.scopes
            .iter()
            .try_for_each(|scope| cx.state.check_may_acquire(&self.session, scope))?;
        let ids = (self.request_id.get()..)
            .take(self.scopes.0.len())
            .map(RequestId::new);
        let ids: Vec<_> = ids
            .collect::<Result<_, _>>()
            .map_err(|_too_high| CommandError::RequestIdsOver)?;
        let mut grants = Vec::new();
        for (scope, id) in self.scopes.iter().zip(&ids) {
            let wanted = Wanted::One(scope.clone());
            match cx.state.request(&wanted, &self.session, *id, &self.terms)? {
                RequestStatus::New => {}
                RequestStatus::Granted(grant) => grants.push(*grant),
                RequestStatus::Waiting => return Err(CommandError::RequestIdReused),
            }
        }
        match grants.len() {
            0 => {}
            all if all == ids.len() => return Ok(Outcome::GrantedMany { grants, new: false }),
            // Another call has used some of the ids.
            _ => return Err(CommandError::RequestIdReused),
        }
        let mut next = Vec::with_capacity(ids.len());
        for scope in self.scopes.iter() {
            let (scope, row) = cx.state.scope_row(scope);
            let available = cx.state.check_available(scope, row, key);
            let scope = scope.clone();
            match available.and_then(|()| cx.next_epoch(row.map(|row| row.epoch))) {
                Ok(epoch) => next.push((scope, epoch)),
                Err(refusal) => return Ok(Outcome::RefusedMany { scope, refusal }),
            }
        }
        cx.state.check_room_for_grants(key, ids.len())?;
        for ((scope, epoch), id) in next.into_iter().zip(ids) {
            grants.push(cx.grant(&scope, epoch, key, Some(id), self.terms.clone(), None)?);
        }
        Ok(Outcome::GrantedMany { grants, new: true })
    }
}

/// The maximum number of scopes of one [`AcquireMany`].
pub const SCOPES_MAX: usize = 64;

/// From 1 to 64 scopes, each once, in the caller's order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scopes(Vec<Scope>);

/// Why a list of scopes cannot be acquired together.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ScopesError {
    /// The list is empty, or too long.
    #[error("{0} were given; from 1 to {SCOPES_MAX} are allowed")]
    Count(usize),
    /// A scope is given twice.
    #[error("{0:?} is given twice")]
    Twice(String),
}

impl Scopes {
    /// Checks that the scopes are few enough and distinct.
    ///
    /// # Errors
    /// Fails if there are no scopes, more than 64, or a duplicate.
    pub fn new(scopes: Vec<Scope>) -> Result<Self, ScopesError> {
        if scopes.is_empty() || scopes.len() > SCOPES_MAX {
            return Err(ScopesError::Count(scopes.len()));
        }
        let mut sorted: Vec<&Scope> = scopes.iter().collect();
        sorted.sort();
        if let Some(twice) = sorted.windows(2).find_map(|pair| match pair {
            [one, other] if one == other => Some(*one),
            _ => None,
        }) {
            return Err(ScopesError::Twice(twice.to_string()));
        }
        Ok(Self(scopes))
    }

    /// The scopes, in order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Scope> {
        self.0.iter()
    }
}

stored_value!(Scopes as Vec<String>, |scopes| scopes.0.store(), |names| {
    Self::new(Stored::parse_stored(names)?)
});

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::golden::{
        assert_command, assert_invalid, batch_of, grant_terms, request_id, scope, session,
    };

    #[test]
    fn the_stored_form_never_changes() {
        let command = AcquireMany {
            scopes: Scopes::new(vec![scope("b"), scope("a")]).unwrap(),
            session: session(),
            request_id: request_id(9),
            terms: GrantTerms::default(),
        };
        assert_command(
            command,
            "22253a230a01620a016112190a1000000000000000000000000000000007120508ac0210021809",
        );
    }

    #[test]
    fn the_largest_command_leaves_room_in_a_batch_and_a_larger_one_is_refused() {
        let names = |count| (0..count).map(|n| format!("{n:0>512}")).collect::<Vec<_>>();
        let largest = AcquireMany {
            scopes: Stored::parse_stored(names(SCOPES_MAX)).unwrap(),
            session: session(),
            request_id: request_id(9),
            terms: grant_terms(),
        };
        assert!(batch_of(largest).encoded().commands[0].size() < crate::BATCH_BYTES_MAX / 4);
        assert_invalid::<Scopes, _>([
            names(0),
            names(SCOPES_MAX + 1),
            [names(1), names(1)].concat(),
        ]);
    }
}
