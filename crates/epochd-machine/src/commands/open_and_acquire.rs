//! Opening a session, and acquiring its first scope in the same command.

use epoch_core::{RequestId, Scope};

use super::{Acquire, Open};
use crate::rows::recent_open::RecentOpenKey;
use crate::{
    Applying, CommandKind, CommandResult, Format, GrantTerms, Outcome, RequestStatus, Rule, Wait,
    stored_struct,
};

/// An [`Open`], and then an [`Acquire`] that does not wait.
///
/// Only the open can make this command fail. If the acquire yields no grant, the client sends an
/// ordinary acquire with the same request id, which waits or reports the reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenAndAcquire {
    /// The session.
    pub open: Open,
    /// The scope.
    pub scope: Scope,
    /// The client's id for this acquire.
    pub request_id: RequestId,
    /// The lock delay and metadata.
    pub terms: GrantTerms,
    /// The client's clock at its first try, in milliseconds since 1970. Together with the open id,
    /// it distinguishes a delayed duplicate from a new call.
    pub first_sent_ms: u64,
}

stored_struct!(OpenAndAcquire as OpenAndAcquire {
    open,
    scope,
    request_id,
    terms,
    first_sent_ms
});

impl CommandKind for OpenAndAcquire {
    fn format(&self) -> Format {
        Rule::OPEN_AND_ACQUIRE.since
    }

    fn scopes(&self) -> &[Scope] {
        std::slice::from_ref(&self.scope)
    }

    fn weight(&self) -> usize {
        self.open.weight()
    }

    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        let (session, new) = self.open.find_or_create(cx)?;
        let acquire = Acquire {
            scope: self.scope.clone(),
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
            let status = cx
                .state
                .request(&self.scope, &session, self.request_id, &self.terms);
            matches!(status, Ok(RequestStatus::Granted(_)))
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
