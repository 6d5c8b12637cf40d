//! The page of one scope. Like the overview, it asks no peer, and no session id reaches its template.

use crate::{AccessTarget, Api, Result};
use askama::Template;
use epoch_core::{Principal, Scope, SessionId};
use epoch_proto::duration;
use epochd_consensus::clock;
use epochd_machine::{AttemptTerms, ScopeState, SessionState};
use epochd_node::Node;

use crate::ui::access::SCOPE_PAGE;
use crate::ui::reading::Reading;
use crate::ui::selection::{prefix_query, scope_query};
use crate::ui::text;
use crate::ui::timeline::{Found, Timeline};

const WAITERS_NAMED: usize = 20;

#[derive(Debug, Template)]
#[template(path = "scope.html")]
pub(crate) struct ScopePage<'a> {
    reading: Reading,
    state: ScopeState,
    /// `None` if nobody holds the scope, or if the holder's session has ended.
    lease: Option<Lease>,
    found: &'a Found,
    is_later_page: bool,
    is_fetching: bool,
    now_ms: u64,
}

/// The holder's session.
#[derive(Debug)]
struct Lease {
    principal: Option<Principal>,
    left: String,
    ttl: String,
    stall_limit: Option<String>,
    attempt: Option<AttemptTerms>,
    /// Whether the session has stalled. Only the leader knows that.
    has_stalled: bool,
}

impl<'a> ScopePage<'a> {
    /// Reads the scope's page. It checks the viewer's access again, because a stream outlives
    /// tokens and permissions.
    pub(crate) async fn read(api: &Api, scope: &Scope, timeline: &'a mut Timeline) -> Result<Self> {
        let target = AccessTarget::Scope(scope);
        api.readmit(SCOPE_PAGE, target)?;
        let is_later_page = timeline.is_later_page();
        // The search may take seconds, so read everything else after it, including the access.
        let found = timeline.read(api).await;
        let viewer = api.readmit(SCOPE_PAGE, target)?;
        let node = &api.node;
        let now_ms = node.now_ms();
        let (state, session) = {
            let state = node.state.read();
            let id = state.held(scope).map(|grant| grant.session);
            let session = id.and_then(|id| Some((state.session(&id)?.clone(), id)));
            (state.scope(scope, WAITERS_NAMED), session)
        };
        Ok(Self {
            reading: Reading::new(viewer.as_ref(), &node.status(viewer.as_ref()), now_ms),
            state,
            lease: session.map(|(session, id)| Lease::of(node, &id, session)),
            is_later_page,
            is_fetching: node.history.is_fetching(),
            now_ms,
            found,
        })
    }

    /// A scope needs no creation, so a node cannot tell a free scope from a prefix or a misspelt
    /// name. Only a name with a known grant is called free.
    fn verdict(&self) -> &'static str {
        match &self.lease {
            Some(lease) if lease.has_stalled => "stalled",
            _ if self.state.held.is_some() => "held",
            _ if self.state.delayed => "delayed",
            _ if self.found.has_holder() => "free",
            _ => "not held",
        }
    }

    /// Returns the scope's name without the stray characters that pasting may have added. Spaces
    /// are valid in a scope, so the page only suggests this name.
    fn trimmed(&self) -> Option<&str> {
        let name = self.state.scope.as_str();
        let trimmed =
            name.trim_matches(|letter: char| letter.is_whitespace() || letter == '\u{feff}');
        (trimmed != name && !trimmed.is_empty()).then_some(trimmed)
    }
}

impl Lease {
    fn of(node: &Node, id: &SessionId, session: SessionState) -> Self {
        let exact = node.leases().left(id.into(), clock::boot());
        let left = match (exact, node.renewed_ago(id.into())) {
            (Some(left), _) => duration::rough(left.as_secs()),
            (None, Some(ago)) => format!("about {}", text::age(clock::ms(ago), session.ttl.ms())),
            (None, None) => "unknown".to_owned(),
        };
        Self {
            principal: session.principal.clone(),
            left,
            ttl: text::term(session.ttl),
            stall_limit: session.stall_limit.map(text::term),
            attempt: session.attempt_terms().cloned(),
            has_stalled: node.leases().has_stalled(id.into()),
        }
    }
}
