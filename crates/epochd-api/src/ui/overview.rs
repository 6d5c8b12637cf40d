//! The content of the overview page: the part of this node's state that one viewer may see. No peer
//! is asked, so the page works without a leader. The rows hold only display texts, so no session id
//! can reach a template.

use std::cmp::Reverse;

use crate::{AccessTarget, Api, Result};
use askama::Template;
use epoch_core::{Principal, Scope};
use epoch_proto::health::{self, ClockSummary};
use epoch_proto::v1;
use epochd_machine::{ScopeState, State, Verb};
use epochd_node::Node;

use crate::auth::visible::VisibleScopes;
use crate::ui::access::PAGE;
use crate::ui::handovers::{self, Handover};
use crate::ui::reading::Reading;
use crate::ui::selection::{Selection, scope_query};
use crate::ui::text;

const SCOPE_ROWS: usize = 25;
const QUEUE_ROWS: usize = 8;
/// How many waiters of one queue are shown by name.
const WAITERS_NAMED: usize = 3;
/// The search for the longest queues looks at no more than this many queues. It holds the state's
/// lock, so no log entries are applied meanwhile.
const QUEUES_SEARCHED_MAX: usize = 10_000;
const HANDOVER_ROWS: usize = 12;
const DENIAL_ROWS: usize = 5;

#[derive(Debug, Template)]
#[template(path = "overview.html")]
pub(crate) struct Overview {
    reading: Reading,
    status: v1::StatusResponse,
    health: v1::Health,
    clock: Option<ClockSummary>,
    /// The cluster's totals, as names and numbers. Empty for a viewer who may read only some
    /// scopes.
    totals: Vec<(&'static str, String)>,
    prefix: String,
    /// Whether the viewer may read any of the selected scopes.
    may_read: bool,
    /// Which scopes the lists cover: see [`VisibleScopes::qualifier`].
    which: &'static str,
    scopes: Vec<ScopeRow>,
    /// The URL queries of the first and the next page of scopes.
    first_page: Option<String>,
    next_page: Option<String>,
    queues: Queues,
    handovers: Vec<Handover>,
    /// The recent refusals. Only operators may see them. The metrics and the audit have the same
    /// restriction.
    refusals: Option<RefusalRows>,
}

#[derive(Debug)]
struct ScopeRow {
    scope: Scope,
    holder: String,
    epoch: u64,
    age: String,
    waiting: usize,
}

#[derive(Debug)]
struct Queues {
    longest: Vec<QueueRow>,
    /// How many queues were compared.
    searched: usize,
    /// Whether there are further queues, which may be longer.
    is_cut: bool,
}

#[derive(Debug)]
struct QueueRow {
    scope: Scope,
    holder: Option<String>,
    is_delayed: bool,
    waiting: usize,
    next: Vec<String>,
}

#[derive(Debug)]
struct RefusalRows {
    /// Each reason with its count and the age of its latest refusal, most recent first.
    reasons: Vec<(&'static str, String, String)>,
    denials: Vec<DenialRow>,
}

#[derive(Debug)]
struct DenialRow {
    age: String,
    principal: Option<String>,
    call: &'static str,
    target: String,
    reason: &'static str,
}

impl Overview {
    /// Reads the overview. It checks the viewer's access again, because a stream outlives tokens
    /// and permissions.
    pub(crate) async fn read(api: &Api, selection: &Selection) -> Result<Self> {
        let node = &api.node;
        let _turn = node.scans.acquire().await;
        let viewer = api.readmit(PAGE, AccessTarget::Nothing)?;
        let viewer = viewer.as_ref();
        let mut status = node.status(viewer);
        let now_ms = node.now_ms();

        // Read permissions and rows under one lock, so that no row is newer than the permission to
        // see it.
        let state = node.state.read();
        let visible = VisibleScopes::of(&state, viewer, &selection.prefix);
        let (scopes, last) = held_scopes(&state, &visible, selection.after.as_ref());
        let queues = longest_queues(&state, &visible);
        let totals = totals(&state, viewer);
        let is_operator = state.may_operate(viewer);
        // A handover is made of at most two events.
        let wanted = |scope: &Scope| visible.contains(scope);
        let events = node
            .watches
            .latest(state.index(), 2 * HANDOVER_ROWS, wanted);
        let is_delayed = |scope: &Scope| state.scope(scope, 0).delayed;
        let mut handovers = handovers::of(&events, is_delayed, now_ms);
        drop(state);

        handovers.truncate(HANDOVER_ROWS);
        let scopes = scopes
            .iter()
            .filter_map(|scope| ScopeRow::of(scope, now_ms));
        let is_later_page = selection.after.is_some();
        Ok(Self {
            reading: Reading::new(viewer, &status, now_ms),
            health: status.health.take().unwrap_or_default(),
            clock: ClockSummary::of(&status),
            status,
            totals,
            prefix: selection.prefix.clone(),
            may_read: visible.prefixes().next().is_some(),
            which: visible.qualifier(&selection.prefix),
            scopes: scopes.collect(),
            first_page: is_later_page.then(|| selection.query_after(None)),
            next_page: last.map(|last| selection.query_after(Some(&last))),
            queues,
            handovers,
            refusals: is_operator.then(|| RefusalRows::of(node)),
        })
    }

    /// What each list says instead of its rows if the viewer may read none of the selected scopes.
    fn nothing_readable(&self) -> &'static str {
        match self.prefix.is_empty() {
            true => "You may not read any scope.",
            false => "You may not read scopes with this prefix.",
        }
    }

    /// How far a node's clock is ahead of this node's.
    fn clock_offset(&self, node: &v1::Node) -> String {
        let peers = self
            .status
            .clock
            .as_ref()
            .map(|clock| &clock.peers_ahead_ms);
        match peers.and_then(|peers| peers.get(&node.id)) {
            Some(ms) => format!("{ms:+} ms"),
            None if node.id == self.status.node => "0 ms".to_owned(),
            None => "unknown".to_owned(),
        }
    }
}

/// Returns one page of held scopes, and the position at which the next page continues.
fn held_scopes(
    state: &State,
    visible: &VisibleScopes,
    after: Option<&Scope>,
) -> (Vec<ScopeState>, Option<Scope>) {
    let page = visible.page(SCOPE_ROWS, |prefix, limit| {
        state.list(prefix, None, after, limit)
    });
    (page.items, page.next)
}

fn longest_queues(state: &State, visible: &VisibleScopes) -> Queues {
    let mut all = visible.prefixes().flat_map(|prefix| state.queues(prefix));
    let mut searched: Vec<_> = all.by_ref().take(QUEUES_SEARCHED_MAX).collect();
    searched.sort_by_key(|(_, length)| Reverse(*length));
    let longest = searched.iter().take(QUEUE_ROWS);
    let longest = longest.map(|(scope, _)| QueueRow::of(&state.scope(scope, WAITERS_NAMED)));
    Queues {
        longest: longest.collect(),
        searched: searched.len(),
        is_cut: all.next().is_some(),
    }
}

fn totals(state: &State, viewer: Option<&Principal>) -> Vec<(&'static str, String)> {
    if !state.may_operate(viewer) && !state.allows_prefix(viewer, Verb::Read, "") {
        return Vec::new();
    }
    let counts = state.counts();
    vec![
        ("Held scopes", text::count(counts.grants)),
        ("Sessions", text::count(counts.sessions)),
        ("Waiting", text::count(counts.waits)),
    ]
}

impl ScopeRow {
    fn of(scope: &ScopeState, now_ms: u64) -> Option<Self> {
        let grant = scope.held.as_ref()?;
        let granted_ms = epochd_history::start_ms(grant.epoch.get(), now_ms);
        Some(Self {
            scope: scope.scope.clone(),
            holder: text::name(grant.holder.as_str()),
            epoch: grant.epoch.get(),
            age: text::age(granted_ms, now_ms),
            waiting: scope.waiting,
        })
    }
}

impl QueueRow {
    fn of(scope: &ScopeState) -> Self {
        let next = scope
            .queue
            .iter()
            .map(|waiter| text::name(waiter.holder.as_str()));
        Self {
            scope: scope.scope.clone(),
            holder: scope
                .held
                .as_ref()
                .map(|held| text::name(held.holder.as_str())),
            is_delayed: scope.delayed,
            waiting: scope.waiting,
            next: next.collect(),
        }
    }
}

impl RefusalRows {
    fn of(node: &Node) -> Self {
        let mut reasons: Vec<_> = node.metrics.refusals().collect();
        // Sort by whole seconds, as they are shown, so that frequent reasons do not trade places
        // all the time.
        reasons.sort_by_key(|refusals| refusals.age_ms / 1_000);
        let reasons = reasons.into_iter().map(|refusals| {
            let count = text::count(refusals.count);
            let age = text::age(0, refusals.age_ms);
            (refusals.reason.as_str(), count, age)
        });
        let (denials, _more) = node.denials.latest(None, DENIAL_ROWS);
        let now_ms = epochd_consensus::clock::wall_ms();
        let denials = denials.into_iter().map(|denial| DenialRow {
            age: text::age(denial.time_ms, now_ms),
            principal: denial.principal.map(|who| text::name(who.as_str())),
            call: denial.call,
            target: text::name(&denial.target),
            reason: denial.reason.as_str(),
        });
        Self {
            reasons: reasons.collect(),
            denials: denials.collect(),
        }
    }
}
