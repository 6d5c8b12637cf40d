//! Opening a session, and acquiring its first scope in the same command.

use epoch_core::{RequestId, Scope};

use super::{Acquire, Open};
use crate::rows::recent_open::RecentOpenKey;
use crate::{
    Applying, CommandKind, CommandResult, DecodeError, Format, GrantTerms, Outcome, Rule, Stored,
    Wait, WantedRef, field, proto,
};

/// An [`Open`], and then an [`Acquire`] that does not wait.
///
/// Only the open can make this command fail. If the acquire yields no grant, the client sends an
/// ordinary acquire with the same request id, which waits or reports the reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenAndAcquire {
    /// The session.
    pub open: Open,
    /// The scope, or the set.
    pub wanted: WantedRef,
    /// The client's id for this acquire.
    pub request_id: RequestId,
    /// The lock delay and metadata.
    pub terms: GrantTerms,
    /// The client's clock at its first try, in milliseconds since 1970. Together with the open id,
    /// it distinguishes a delayed duplicate from a new call.
    pub first_sent_ms: u64,
}

impl Stored<proto::OpenAndAcquire> for OpenAndAcquire {
    fn store(&self) -> proto::OpenAndAcquire {
        let (scope, any_of) = self.wanted.store();
        proto::OpenAndAcquire {
            open: self.open.store(),
            scope,
            any_of,
            request_id: self.request_id.store(),
            terms: self.terms.store(),
            first_sent_ms: self.first_sent_ms,
        }
    }

    fn parse_stored(message: proto::OpenAndAcquire) -> Result<Self, DecodeError> {
        Ok(Self {
            open: field!(message.open),
            wanted: WantedRef::parse_stored((message.scope, message.any_of))?,
            request_id: field!(message.request_id),
            terms: field!(message.terms),
            first_sent_ms: message.first_sent_ms,
        })
    }
}

impl CommandKind for OpenAndAcquire {
    fn format(&self) -> Format {
        let of_parts = self.open.format().max(self.wanted.format());
        Rule::OPEN_AND_ACQUIRE.since.max(of_parts)
    }

    fn scopes(&self) -> &[Scope] {
        self.wanted.one().map_or(&[], std::slice::from_ref)
    }

    fn scope_count(&self) -> usize {
        self.wanted.weight()
    }

    fn weight(&self) -> usize {
        self.open.weight().max(self.wanted.weight())
    }

    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        let (session, new) = self.open.find_or_create(cx)?;
        let acquire = Acquire {
            wanted: self.wanted.clone(),
            session,
            request_id: self.request_id,
            terms: self.terms.clone(),
            wait: Wait::default(),
            reissue: false,
        };
        let is_first_try = cx.state.take_first_try(RecentOpenKey {
            first_sent_ms: self.first_sent_ms,
            open_id: self.open.open_id,
        });
        // If this is a retry, and the first try's grant is still current, run the acquire again: it
        // repeats its checks, and returns that grant.
        let is_granted = || {
            let granted = cx.state.granted((&session).into(), self.request_id);
            granted.is_some()
        };
        let acquired = (is_first_try || is_granted()).then(|| acquire.apply(cx));
        let grant = match acquired {
            Some(Ok(Outcome::Granted { grant, .. })) => Some(Box::new(grant)),
            Some(_) | None => None,
        };
        Ok(Outcome::OpenedAndAcquired {
            session,
            new,
            grant,
        })
    }
}
