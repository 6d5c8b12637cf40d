//! Handles loss notices on a keepalive stream. It decides which sessions the stream may subscribe to,
//! and whether the stream's caller may still receive notices.

use std::sync::OnceLock;

use epoch_core::{Principal, SessionId};
use epochd_node::events::notices::NoticeSubscription;

use crate::auth::access::check_session_owner;
use crate::context::Api;

#[derive(Debug)]
pub(crate) struct Notified {
    subscription: NoticeSubscription,
    /// The principal that the stream's caller had at its first subscription. The inner value is
    /// `None` while the cluster has no permissions.
    caller: OnceLock<Option<Principal>>,
}

impl Notified {
    pub(crate) fn new(subscription: NoticeSubscription) -> Self {
        let caller = OnceLock::new();
        Self {
            subscription,
            caller,
        }
    }

    /// Subscribes to those of `sessions` that this node knows to be the caller's. Call it before
    /// their keepalives are sent to the leader. Returns the remaining sessions, which need
    /// [`Self::settle`].
    pub(crate) fn subscribe(
        &self,
        api: &Api,
        sessions: impl Iterator<Item = SessionId>,
    ) -> Vec<SessionId> {
        let mut new: Vec<_> = sessions.filter(|id| !self.subscription.has(id)).collect();
        let Some(caller) = new.first().and_then(|_| self.known_caller(api)) else {
            return new;
        };
        // Hold the state's lock, so that no loss is applied between the check and the subscription.
        let state = api.node.state.read();
        new.retain(|id| {
            let is_own = state.session(id).is_some()
                && check_session_owner(&state, caller.as_ref(), id).is_ok();
            if is_own {
                self.subscription.add(*id);
            } else if id.index > state.index() {
                // This node has not applied the Open yet. It may apply both the Open and a loss
                // before the leader's reply arrives, so track the session's losses from now on.
                self.subscription.claim(id);
            }
            !is_own
        });
        new
    }

    /// Completes a subscription once the leader has answered the session's keepalive. An
    /// acknowledgement proves that the caller owns the session; a refusal withdraws the
    /// subscription.
    pub(crate) fn settle(&self, api: &Api, id: SessionId, is_acknowledged: bool) {
        let state = api.node.state.read();
        // Do not subscribe to a session that has ended meanwhile, because nothing would remove that
        // subscription.
        match is_acknowledged && (id.index > state.index() || state.session(&id).is_some()) {
            true => self.subscription.add(id),
            false => self.subscription.withdraw(&id),
        }
    }

    /// Whether the stream's credential is still valid, and still maps to the same principal.
    pub(crate) fn may_deliver(&self, api: &Api) -> bool {
        self.known_caller(api).is_some()
    }

    /// Returns the caller, if it is known and is the same as at the first call of this function.
    fn known_caller(&self, api: &Api) -> Option<&Option<Principal>> {
        let now = api.known_caller()?;
        Some(self.caller.get_or_init(|| now.clone())).filter(|first| **first == now)
    }
}
