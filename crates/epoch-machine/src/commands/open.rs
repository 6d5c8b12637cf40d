//! Opening a session.

use epoch_core::{Holder, OpenId, Principal};

use crate::{
    Applying, CommandError, CommandKind, CommandResult, Outcome, SessionKey, SessionState,
    SessionTotals, StateEvent, Ttl, Verb, stored_struct,
};

/// Opens a session, or finds the live one with the same open id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Open {
    /// Chosen by the client.
    pub open_id: OpenId,
    /// Whom the session acts for.
    pub holder: Holder,
    /// Its time to live.
    pub ttl: Ttl,
    /// How long keepalives renew it without progress.
    pub stall_limit: Option<Ttl>,
    /// The caller, if known. The session acts with its permissions.
    pub principal: Option<Principal>,
    /// The SHA-256 thumbprint (RFC 7638) of the holder's key.
    pub holder_key: Option<[u8; 32]>,
}

stored_struct!(Open as Open { open_id, holder, ttl as ttl_ms, stall_limit as stall_limit_ms, principal, holder_key });

impl CommandKind for Open {
    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        let principal = self.principal.as_ref();
        let owns = principal.is_some_and(|principal| principal.owns(&self.holder));
        if !(cx.state.is_open() || (owns && cx.state.allows_somewhere(principal, Verb::Acquire))) {
            return Err(CommandError::PermissionDenied);
        }
        let sessions = &cx.state.rows.sessions;
        let found = sessions
            .index
            .open_ids
            .get(&(self.principal.clone(), self.open_id));
        let (key, new) = match found {
            Some(key)
                if sessions
                    .get(key)
                    .is_some_and(|session| self.asks_for(session)) =>
            {
                (*key, false)
            }
            Some(_) => return Err(CommandError::OpenIdReused),
            None => (self.create(cx)?, true),
        };
        cx.events.push(StateEvent::SessionOpened {
            session: key,
            ttl: self.ttl,
            new,
        });
        Ok(Outcome::Opened {
            session: key.with(self.open_id),
            ttl: self.ttl,
            stall_limit: self.stall_limit,
            holder: self.holder.clone(),
            new,
        })
    }
}

impl Open {
    fn asks_for(&self, session: &SessionState) -> bool {
        (
            &session.holder,
            session.ttl,
            session.stall_limit,
            session.holder_key,
        ) == (&self.holder, self.ttl, self.stall_limit, self.holder_key)
    }

    fn create(&self, cx: &mut Applying<'_>) -> Result<SessionKey, CommandError> {
        cx.state.check_session_quota(self.principal.as_ref())?;
        let index = cx.index;
        let offset = cx.offset;
        let key = SessionKey { index, offset };
        let session = SessionState {
            open_id: self.open_id,
            holder: self.holder.clone(),
            ttl: self.ttl,
            stall_limit: self.stall_limit,
            principal: self.principal.clone(),
            holder_key: self.holder_key,
            forgotten: 0,
            ending: None,
            owned: SessionTotals::default(),
        };
        cx.state.rows.sessions.put(key, session);
        Ok(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::golden::{assert_command, principal, session};

    #[test]
    fn the_stored_form_never_changes() {
        let command = Open {
            open_id: session().open_id,
            holder: Holder::parse("agent").unwrap(),
            ttl: Ttl::from_ms(10_000).unwrap(),
            stall_limit: Ttl::from_ms(60_000).ok(),
            principal: Some(principal("p")),
            holder_key: Some([7; 32]),
        };
        assert_command(
            command,
            "22470a450a100000000000000000000000000000000712056167656e7418904e20e0d4032a017032\
             200707070707070707070707070707070707070707070707070707070707070707",
        );
    }
}
