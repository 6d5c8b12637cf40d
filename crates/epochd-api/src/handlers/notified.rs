//! A keepalive stream's notices of losses: who may subscribe, and who may still get them.

use std::sync::OnceLock;

use epoch_core::{Principal, SessionId};
use epochd_node::events::notices::NoticeSubscription;

use crate::auth::access::check_session_owner;
use crate::context::Api;

#[derive(Debug)]
pub(crate) struct Notified {
    subscription: NoticeSubscription,
    /// As whom the stream's caller first subscribed. `None` inside while the cluster has no permissions.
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

    /// Before their keepalives go to the leader: subscribes to those of `sessions` that this node knows to
    /// be the caller's. Returns the others, for [`Self::settle`].
    pub(crate) fn subscribe(
        &self,
        api: &Api,
        sessions: impl Iterator<Item = SessionId>,
    ) -> Vec<SessionId> {
        let mut new = Vec::from_iter(sessions.filter(|id| !self.subscription.has(id)));
        let Some(caller) = new.first().and_then(|_| self.known_caller(api)) else {
            return new;
        };
        // With this lock, no loss comes between the check and the subscription.
        let state = api.node.state.read();
        new.retain(|id| {
            let is_own = state.session(id).is_some()
                && check_session_owner(&state, caller.as_ref(), id).is_ok();
            if is_own {
                self.subscription.add(*id);
            } else if id.index > state.index() {
                // This node lags, and may apply the open and a loss before the leader's answer is here.
                self.subscription.claim(id);
            }
            !is_own
        });
        new
    }

    /// The leader has acknowledged the session's keepalive, and so knows it as the caller's, or has not.
    pub(crate) fn settle(&self, api: &Api, id: SessionId, is_acknowledged: bool) {
        let state = api.node.state.read();
        // Nothing would remove the subscription to a session that has ended since.
        match is_acknowledged && (id.index > state.index() || state.session(&id).is_some()) {
            true => self.subscription.add(id),
            false => self.subscription.withdraw(&id),
        }
    }

    /// Whether the stream's credential is still valid, and stands for the same caller.
    pub(crate) fn may_deliver(&self, api: &Api) -> bool {
        self.known_caller(api).is_some()
    }

    fn known_caller(&self, api: &Api) -> Option<&Option<Principal>> {
        let now = api.known_caller()?;
        Some(self.caller.get_or_init(|| now.clone())).filter(|first| **first == now)
    }
}
