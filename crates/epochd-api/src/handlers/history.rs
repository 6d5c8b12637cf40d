//! The history of grants. Any node answers from its own copy. Only checkpoints come from the
//! leader.
//!
//! The API and its messages call the history's leaves "entries".

use std::ops::ControlFlow;

use epoch_core::{Reason, Scope};
use epoch_proto::v1;
use epochd_history::{Cause, EndedGrant, LoggedGrant, Query, Scopes, start_ms};
use epochd_node::events::watch::WatchFilter;
use epochd_store::history::{SegmentError, View};

use super::watches;
use crate::auth::access::AccessTarget;
use crate::context::Api;
use crate::error::{ApiError, Result};
use crate::fields::page::{self, PageKey};
use crate::fields::parse;
use crate::fields::reply::position;
use crate::rpcs;
use crate::transport::forward::forward_unless_leader;

/// Reading leaves needs a permission for all scopes, because leaves name every tenant's scopes.
const ALL_SCOPES: AccessTarget<'_> = AccessTarget::Prefix("");
/// No more blocks of leaves are added to a reply once it has this many bytes.
const LEAVES_BYTES: usize = 1 << 20;

/// Where the next page of the history begins. Held grants are listed first, then ended ones.
enum HistoryPage {
    /// Continue with the held grants after this scope.
    Held(Option<Scope>),
    /// Continue with the ended grants whose leaves come before this leaf number.
    Ended(u64),
}

impl PageKey for HistoryPage {
    fn to_text(&self) -> String {
        match self {
            Self::Held(after) => format!("h{}", after.as_ref().map_or("", Scope::as_str)),
            Self::Ended(before) => format!("e{before}"),
        }
    }

    fn from_text(text: &str) -> Option<Self> {
        match text.split_at_checked(1)? {
            ("h", after) => Some(Self::Held(Some(after.parse().ok()?))),
            ("e", before) => Some(Self::Ended(before.parse().ok()?)),
            _ => None,
        }
    }
}

impl Api {
    /// Lists grants from this node's history. The web page calls this handler too.
    pub async fn list_history(
        &self,
        request: v1::ListHistoryRequest,
    ) -> Result<v1::ListHistoryResponse> {
        let filter = watches::filter(&request.scope, &request.prefix)?;
        let query = query(&filter, &request)?;
        let limit = parse::rows("limit", request.limit)?;
        let page = page::decode(request.page.as_deref())?.unwrap_or(HistoryPage::Held(None));
        self.reserve_large_reply().await?;
        self.admit_current(rpcs::LIST_HISTORY, watches::target(&filter), request.stale)
            .await?;
        self.require_history()?;
        let was_fetching = self.node.history.is_fetching();
        let reply = self.find_grants(&query, page, limit).await?;
        let may_lack = !reply.gaps.is_empty() || *query.period_ms.start() < reply.since_ms;
        if may_lack && !request.stale {
            self.refuse_while_fetching(was_fetching)?;
        }
        Ok(reply)
    }

    /// Reads one page of grants from this node's state and history. The caller has checked the
    /// permission.
    async fn find_grants(
        &self,
        query: &Query,
        mut page: HistoryPage,
        limit: usize,
    ) -> Result<v1::ListHistoryResponse> {
        let node = &self.node;
        let mut grants = Vec::new();
        if let HistoryPage::Held(after) = &page {
            let _turn = node.scans.acquire().await;
            let state = node.state.read();
            let held = state.held_grants(query, after.as_ref(), limit);
            grants.extend(
                held.items
                    .iter()
                    .map(|scope| held_message(scope, state.now_ms())),
            );
            // Read the history's size under the same lock as the held grants, so that a grant that
            // ends now is neither lost nor listed twice.
            let ended = HistoryPage::Ended(state.history().map_or(0, |edge| edge.size()));
            page = held
                .next
                .map_or(ended, |last| HistoryPage::Held(Some(last.clone())));
        }
        let wanted = query.clone();
        let room = limit - grants.len();
        let reading = self.read_history(move |view| {
            let mut found = Vec::new();
            let HistoryPage::Ended(before) = page else {
                return Ok((found, Some(page::encode(&page)), view.gaps(), view.since_ms));
            };
            let next = view.search(&wanted, before, |ended| {
                if found.len() == room {
                    return ControlFlow::Break(());
                }
                found.push(ended_message(&ended));
                ControlFlow::Continue(())
            })?;
            let next = next.map(|before| page::encode(&HistoryPage::Ended(before)));
            Ok((found, next, view.gaps(), view.since_ms))
        });
        let (ended, next_page, gaps, since_ms) = reading.await?;
        grants.extend(ended);
        let applied_ms = node.state.read().now_ms();
        let gaps = gaps.iter().map(|gap| v1::HistoryGap {
            since_ms: gap.since_ms,
            until_ms: gap.until_ms.unwrap_or(applied_ms),
            rolled_back: None,
        });
        let since_ms = since_ms.unwrap_or(applied_ms);
        Ok(v1::ListHistoryResponse {
            grants,
            next_page,
            since_ms,
            gaps: gaps
                .chain(self.rollback_gaps(query, since_ms))
                .filter(|gap| gap.until_ms >= *query.period_ms.start())
                .collect(),
            node: node.id,
            now_ms: node.now_ms().max(applied_ms),
            incarnation: node.bootstrap.incarnation.to_string(),
        })
    }

    /// Returns the gaps that rollbacks have left in the history. A rollback counts if it ended at or
    /// after `reach_ms`, and began no later than the end of the query's period. Unlike other gaps, a
    /// rollback after the period hides nothing, because the restored disks contain the grants that were
    /// held before the rollback.
    fn rollback_gaps(&self, query: &Query, reach_ms: u64) -> impl Iterator<Item = v1::HistoryGap> {
        let mut periods = self.node.lost_periods();
        periods.retain(|lost| lost.until_ms >= reach_ms && lost.since_ms <= *query.period_ms.end());
        periods.into_iter().map(move |lost| v1::HistoryGap {
            since_ms: lost.since_ms.max(reach_ms),
            until_ms: lost.until_ms,
            rolled_back: Some(true),
        })
    }

    /// Returns the current checkpoint of the history, signed by the nodes.
    pub(crate) async fn history_checkpoint(
        &self,
        request: v1::HistoryCheckpointRequest,
    ) -> Result<v1::HistoryCheckpointResponse> {
        forward_unless_leader!(self, request);
        self.admit(rpcs::HISTORY_CHECKPOINT, ALL_SCOPES)?;
        self.confirm_read(rpcs::HISTORY_CHECKPOINT, ALL_SCOPES)
            .await?;
        self.require_history()?;
        let signed = self.node.current_checkpoint().await;
        signed.ok_or_else(|| match self.node.why_unsigned() {
            Some(why) => ApiError::verbatim(Reason::NotReady, why),
            None => ApiError::new(Reason::NoQuorum, "too few nodes have signed the checkpoint"),
        })
    }

    /// Returns leaves from number `request.first` on, with the hashes that are needed to verify
    /// them against a checkpoint.
    pub(crate) async fn history_entries(
        &self,
        request: v1::HistoryEntriesRequest,
    ) -> Result<v1::HistoryEntriesResponse> {
        self.reserve_large_reply().await?;
        self.admit_current(rpcs::HISTORY_ENTRIES, ALL_SCOPES, false)
            .await?;
        self.require_history()?;
        let was_fetching = self.node.history.is_fetching();
        let reply = self
            .read_history(move |view| leaves_from(view, request.first))
            .await?;
        if reply.first > request.first {
            self.refuse_while_fetching(was_fetching)?;
        } else if reply.first < request.first {
            let why = format!(
                "it is {}, and the log has {} entries",
                request.first, reply.first
            );
            return Err(ApiError::field("first", why));
        }
        Ok(reply)
    }

    /// Fails if this node's state has no history yet. A leader begins it before it serves.
    fn require_history(&self) -> Result<()> {
        if self.node.state.read().history().is_some() {
            return Ok(());
        }
        self.node.leader()?;
        let why = "the history has not begun on this node: it has just started, or the upgrade of the \
                   nodes is not finished";
        Err(ApiError::verbatim(Reason::NoLeader, why.to_owned()))
    }

    /// Refuses an incomplete answer while this node fetches history from its peers. `NoLeader` makes
    /// the client try another node. `was_fetching` says whether a fetch was running when the read
    /// began, because it may have ended since.
    fn refuse_while_fetching(&self, was_fetching: bool) -> Result<()> {
        let why = "this node is still fetching its history: ask another node, or try again shortly";
        match was_fetching || self.node.history.is_fetching() {
            true => Err(ApiError::verbatim(Reason::NoLeader, why.to_owned())),
            false => Ok(()),
        }
    }

    /// Runs `reader` on this node's history store. A semaphore limits concurrent reads.
    async fn read_history<T: Send + 'static>(
        &self,
        reader: impl Fn(&View) -> std::result::Result<T, SegmentError> + Send + 'static,
    ) -> Result<T> {
        let _turn = self.node.history.searches.acquire().await;
        let read = self
            .node
            .history
            .with_store(|store| store.read(reader))
            .await;
        read.map_err(|error| {
            let why = format!("this node cannot read its history ({error}): ask another node");
            ApiError::verbatim(Reason::NoLeader, why)
        })
    }
}

fn query(filter: &WatchFilter, request: &v1::ListHistoryRequest) -> Result<Query> {
    let period_ms = match (request.at_ms, request.since_ms, request.until_ms) {
        (None, since, until) => since.unwrap_or(0)..=until.unwrap_or(u64::MAX),
        (Some(at), None, None) => at..=at,
        _ => {
            return Err(ApiError::field(
                "at_ms",
                "give an instant or a period, not both",
            ));
        }
    };
    if period_ms.is_empty() {
        return Err(ApiError::field("until_ms", "it is before since_ms"));
    }
    Ok(Query {
        scopes: match filter {
            WatchFilter::Scope(scope) => Scopes::One(scope.to_string()),
            WatchFilter::Prefix(prefix) => Scopes::Prefix(prefix.clone()),
        },
        holder: parse::holder_filter(&request.holder)?.map(|holder| holder.to_string()),
        epoch: request.epoch.map(parse::epoch).transpose()?.map(u64::from),
        period_ms,
    })
}

/// Reads about [`LEAVES_BYTES`] of leaves. The reply starts at `first`. If `first` is outside the
/// unbroken range of leaves that this node has, the reply starts at the nearest end of that range.
fn leaves_from(
    view: &View,
    first: u64,
) -> std::result::Result<v1::HistoryEntriesResponse, SegmentError> {
    let unbroken = view.unbroken();
    let first = first.clamp(unbroken.start, unbroken.end);
    let edge = view.edge_at(first)?.unwrap_or_default();
    let mut leaves = Vec::new();
    let mut next = first;
    let mut bytes = 0;
    while bytes < LEAVES_BYTES
        && let Some(block) = view.block(next)?
    {
        for (_, leaf) in block.leaves().filter(|(number, _)| *number >= next) {
            let json = serde_json::to_string(&leaf).unwrap_or_default();
            bytes += json.len();
            leaves.push(json);
        }
        next = block.numbers().end;
    }
    let edge = edge.hashes().iter().map(ToString::to_string).collect();
    Ok(v1::HistoryEntriesResponse {
        first,
        edge,
        entries: leaves,
    })
}

fn unless_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

fn held_message(grant: &LoggedGrant<'_>, now_ms: u64) -> v1::HistoryGrant {
    v1::HistoryGrant {
        scope: grant.scope.to_string(),
        epoch: grant.epoch,
        holder: unless_empty(&grant.holder),
        principal: unless_empty(&grant.principal),
        metadata: unless_empty(&grant.metadata),
        position: Some(position(grant.position)),
        start_ms: start_ms(grant.epoch, now_ms),
        ..v1::HistoryGrant::default()
    }
}

fn ended_message(ended: &EndedGrant<'_>) -> v1::HistoryGrant {
    let is_replaced = ended.cause == Cause::Replaced;
    v1::HistoryGrant {
        end_ms: Some(ended.time_ms),
        cause: Some(ended.cause.as_str().to_owned()),
        revoked_by: unless_empty(&ended.by).filter(|_| !is_replaced),
        replaced_by: ended.by.parse().ok().filter(|_| is_replaced),
        ..held_message(&ended.grant, ended.time_ms)
    }
}
