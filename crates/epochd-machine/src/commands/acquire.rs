//! Acquiring one scope, or any one of a set.

use std::num::NonZeroU64;

use epoch_core::{Epoch, RequestId, Scope, SessionId};

use crate::{
    Applying, CommandError, CommandKind, CommandResult, DecodeError, Format, GrantTerms, Outcome,
    RequestStatus, Rule, SessionKey, StateEvent, Stored, Wait, WaitKey, WaitRow, Wanted, WantedRef,
    field, proto,
};

/// Grants a wanted scope to a session if one is available, or queues the session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Acquire {
    /// The scope, or the set.
    pub wanted: WantedRef,
    /// The caller's session.
    pub session: SessionId,
    /// The client's id for this acquire.
    pub request_id: RequestId,
    /// The lock delay and metadata.
    pub terms: GrantTerms,
    /// How long to wait in the queue.
    pub wait: Wait,
    /// Whether to issue a new epoch if the session already holds the scope. A set ignores it.
    pub reissue: bool,
}

impl Stored<proto::Acquire> for Acquire {
    fn store(&self) -> proto::Acquire {
        let (scope, any_of) = self.wanted.store();
        proto::Acquire {
            scope,
            any_of,
            session: self.session.store(),
            request_id: self.request_id.store(),
            terms: self.terms.store(),
            wait_ms: self.wait.store(),
            reissue: self.reissue,
        }
    }

    fn parse_stored(message: proto::Acquire) -> Result<Self, DecodeError> {
        Ok(Self {
            wanted: WantedRef::parse_stored((message.scope, message.any_of))?,
            session: field!(message.session),
            request_id: field!(message.request_id),
            terms: field!(message.terms),
            wait: field!(message.wait_ms),
            reissue: message.reissue,
        })
    }
}

impl CommandKind for Acquire {
    fn format(&self) -> Format {
        self.wanted.format()
    }

    fn scopes(&self) -> &[Scope] {
        self.wanted.one().map_or(&[], std::slice::from_ref)
    }

    fn scope_count(&self) -> usize {
        self.wanted.weight()
    }

    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        let state = &*cx.state;
        let Some(wanted) = state.resolve(&self.wanted) else {
            return Ok(Outcome::SetUnknown);
        };
        state.check_may_acquire_all(&self.session, &wanted)?;
        match state.request(&wanted, &self.session, self.request_id, &self.terms)? {
            RequestStatus::Granted(grant) => {
                return Ok(Outcome::Granted {
                    grant: *grant,
                    new: false,
                });
            }
            RequestStatus::Waiting => return Ok(Outcome::Waiting),
            RequestStatus::New => {}
        }
        let Wanted::Any(set) = &wanted else {
            return self.acquire_one(cx, wanted.first());
        };
        match state.find_available(set, cx.index.wrapping_add(u64::from(cx.offset) << 32)) {
            Some(scope) => {
                let (scope, row) = state.scope_row(scope);
                let last = row.map(|row| row.epoch);
                self.grant(cx, &scope.clone(), last, None)
            }
            None if self.wait.is_zero() => Err(CommandError::AllHeld),
            None => self.enqueue(cx, wanted),
        }
    }
}

impl Acquire {
    fn acquire_one(&self, cx: &mut Applying<'_>, scope: &Scope) -> CommandResult {
        let (scope, row) = cx.state.scope_row(scope);
        let scope = scope.clone();
        let last = row.map(|row| row.epoch);
        match cx
            .state
            .check_available(&scope, row, (&self.session).into())
        {
            Ok(()) => self.grant(cx, &scope, last, None),
            Err(CommandError::AlreadyHeld { epoch }) if self.reissue => {
                self.grant(cx, &scope, last, Some(epoch))
            }
            Err(CommandError::ScopeHeld { .. } | CommandError::LockDelayed { .. })
                if !self.wait.is_zero() =>
            {
                self.enqueue(cx, Wanted::One(scope))
            }
            Err(error) => Err(error),
        }
    }

    /// Grants a scope whose last epoch is `last`. A reissue names the session's grant that `ends`.
    fn grant(
        &self,
        cx: &mut Applying<'_>,
        scope: &Scope,
        last: Option<Epoch>,
        ends: Option<Epoch>,
    ) -> CommandResult {
        let key = SessionKey::from(&self.session);
        if ends.is_none() {
            cx.state.check_room_for_grants(key, 1)?;
        }
        // Get the epoch first: that can fail, and a refused command must change nothing.
        let epoch = cx.next_epoch(last)?;
        if ends.is_some() {
            cx.spend_grant(scope);
            cx.state.keep_record_for(scope, epoch);
        }
        let replaced = ends.map(|epoch| (key, epoch));
        let terms = self.terms.clone();
        let grant = cx.grant(scope, epoch, key, Some(self.request_id), terms, replaced)?;
        Ok(Outcome::Granted { grant, new: true })
    }

    fn enqueue(&self, cx: &mut Applying<'_>, wanted: Wanted) -> CommandResult {
        let state = &mut *cx.state;
        let session = SessionKey::from(&self.session);
        let queue = wanted.queue();
        state.check_room_for_wait(session, &queue)?;
        if let Wanted::Any(set) = &wanted {
            state.keep_set(set, state.principal_of(session).cloned())?;
        }
        let key = WaitKey {
            queue,
            index: cx.index,
            offset: cx.offset,
        };
        let row = WaitRow {
            session,
            request_id: self.request_id,
            wait: self.wait,
            terms: self.terms.clone(),
            since_ms: NonZeroU64::new(state.now_ms).filter(|_| state.follows(Rule::WAIT_TIMES)),
        };
        state.add_wait(key, row);
        cx.events.push(StateEvent::WaitBegun {
            wanted,
            session,
            request_id: self.request_id,
            wait: self.wait,
        });
        Ok(Outcome::Waiting)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::golden::{
        assert_command, assert_command_since, grant_terms, request_id, scope, session,
    };

    #[test]
    fn the_stored_form_never_changes() {
        let command = Acquire {
            wanted: scope("a").into(),
            session: session(),
            request_id: request_id(9),
            terms: grant_terms(),
            wait: Wait::from_ms(30_000).unwrap(),
            reissue: true,
        };
        assert_command(
            command,
            "223422320a016112190a1000000000000000000000000000000007120508ac0210021809220a0888\
             27120572756e203728b0ea013001",
        );
    }

    #[test]
    fn the_stored_forms_of_a_set_never_change() {
        let set = epoch_core::ScopeSet::parse(["pool/2", "pool/1"]).unwrap();
        let command = |wanted| Acquire {
            wanted,
            session: session(),
            request_id: request_id(9),
            terms: GrantTerms::default(),
            wait: Wait::default(),
            reissue: false,
        };
        assert_command_since(
            Format::SIXTH,
            command(WantedRef::Given(Wanted::Any(set))),
            "222e222c12190a1000000000000000000000000000000007120508ac02100218093a0d0a05706f6f6c2f120131120132",
        );
        assert_command_since(
            Format::SIXTH,
            command(WantedRef::StoredSet(crate::SetId([5; 16]))),
            "2233223112190a1000000000000000000000000000000007120508ac02100218093a121a1005050505050505050505050505050505",
        );
    }
}
