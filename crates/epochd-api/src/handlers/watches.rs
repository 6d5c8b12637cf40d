//! The Watch RPC: a stream of events from this node's ring buffer of recent events. Any node serves the
//! RPC, because every entry that a node has applied is committed.

use std::pin::Pin;
use std::time::Duration;

use epoch_core::epoch_time::ms_of;
use epoch_core::{Cursor, Reason, Scope};
use epoch_proto::v1;
use epochd_machine::{GrantEventKind, State};
use epochd_net::quotas::QuotaPermit;
use epochd_node::events::watch::{WatchEvent, WatchFilter, WatchReader, end_of};
use futures::{Stream, StreamExt as _, TryStreamExt as _};
use tokio::time::{Instant, Sleep, sleep};
use tokio_util::sync::WaitForCancellationFutureOwned;

use crate::auth::access::AccessTarget;
use crate::context::Api;
use crate::error::{ApiError, Result};
use crate::fields::parse;
use crate::fields::reply::ReplyStream;
use crate::rpcs;

/// How often an idle watch reports its cursor.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// How long a node without a leader keeps its watches open. The node may be partitioned, so after
/// this time its clients should try another node.
const LEADERLESS_MAX: Duration = Duration::from_secs(2);
/// How long a cursor may be ahead of this node's log. A connected follower never lags this long, so
/// a cursor that is still ahead comes from another cluster, or from before a restore.
const AHEAD_MAX: Duration = Duration::from_secs(10);

/// One running watch.
struct WatchCall {
    api: Api,
    reader: WatchReader,
    /// Whether the next reply is sent at once, even without an event.
    is_due: bool,
    /// The progress timer and the `stopping` future are kept for the whole watch, because
    /// registering them anew would cost more than a reply.
    progress: Pin<Box<Sleep>>,
    stopping: Pin<Box<WaitForCancellationFutureOwned>>,
    leaderless_since: Option<Instant>,
    ahead_since: Option<Instant>,
    _permit: QuotaPermit,
}

impl Api {
    /// Starts a watch. The stream ends with its first error.
    pub(crate) async fn watch(
        &self,
        request: v1::WatchRequest,
    ) -> Result<impl Stream<Item = Result<v1::WatchResponse>> + Send + use<>> {
        let filter = filter(&request.scope, &request.prefix)?;
        let after = parse::optional("after", request.after.as_deref())?;
        let followed = match (&filter, request.current) {
            (_, false) => None,
            (WatchFilter::Scope(scope), true) if after.is_none() => Some(scope.clone()),
            (_, true) => {
                let why = "it needs a scope, and excludes after; for a prefix, list its scopes, \
                           and watch after the list's cursor";
                return Err(ApiError::field("current", why));
            }
        };
        // A new watch starts at the present, so catch up first: a lagging node would start before
        // writes that the caller has seen. A resumed watch needs to catch up only if this node's state
        // would deny the caller access.
        let is_stale = after.is_some() && self.is_permitted(rpcs::WATCH, target(&filter));
        let caller = self
            .admit_current(rpcs::WATCH, target(&filter), is_stale)
            .await?;
        self.node.leader()?;
        let Some(permit) = self.node.quotas.watches.try_acquire(caller.as_ref()) else {
            let why = "this node is at its limit of watches, or this principal has half of them";
            return Err(ApiError::new(Reason::WatchLimit, why));
        };
        let (current, after) = match followed {
            Some(scope) => {
                let state = self.node.state.read();
                let cursor = end_of(state.index());
                (Some(current_state(&state, &scope, cursor)), Some(cursor))
            }
            None => (None, after),
        };
        let call = WatchCall {
            api: self.clone(),
            reader: self.node.watches.watch(filter, after),
            is_due: current.is_none(),
            progress: Box::pin(sleep(PROGRESS_INTERVAL)),
            stopping: Box::pin(self.node.stopping.clone().cancelled_owned()),
            leaderless_since: None,
            ahead_since: None,
            _permit: permit,
        };
        let changes = futures::stream::unfold(Some(Box::new(call)), |call| async {
            let mut call = call?;
            let reply = call.next_reply().await;
            let reply = call.api.count_refusal(reply);
            let call = reply.is_ok().then_some(call);
            Some((reply, call))
        });
        Ok(futures::stream::iter(current.map(Ok)).chain(changes))
    }

    /// The gRPC form of [`watch`](Self::watch).
    pub(crate) async fn watch_stream(
        &self,
        request: v1::WatchRequest,
    ) -> Result<ReplyStream<v1::WatchResponse>> {
        Ok(Box::pin(self.watch(request).await?.err_into()))
    }
}

/// Parses a request's scope and prefix, of which at most one may be given.
pub(crate) fn filter(scope: &str, prefix: &str) -> Result<WatchFilter> {
    match (scope, prefix) {
        ("", prefix) => Ok(WatchFilter::Prefix(parse::prefix(prefix)?.to_owned())),
        (scope, "") => Ok(WatchFilter::Scope(parse::scope(scope)?)),
        _ => Err(ApiError::field(
            "prefix",
            "give a scope or a prefix, not both",
        )),
    }
}

pub(crate) fn target(filter: &WatchFilter) -> AccessTarget<'_> {
    match filter {
        WatchFilter::Scope(scope) => AccessTarget::Scope(scope),
        WatchFilter::Prefix(prefix) => AccessTarget::Prefix(prefix),
    }
}

impl WatchCall {
    /// Checks that the caller may still watch. If only its token has become invalid, the error
    /// makes the client reconnect with its current token.
    fn check_access(&self) -> Result<()> {
        let target = target(&self.reader.filter);
        if !self.api.is_permitted(rpcs::WATCH, target) {
            self.api.check_token_still_valid()?;
            self.api.readmit(rpcs::WATCH, target)?;
        }
        Ok(())
    }

    /// Waits for events, or until a progress report is due. The first reply is sent at once, and
    /// gives the cursor at which the watch begins.
    async fn next_reply(&mut self) -> Result<v1::WatchResponse> {
        self.progress
            .as_mut()
            .reset(Instant::now() + PROGRESS_INTERVAL);
        loop {
            tokio::select! {
                biased;
                () = &mut self.stopping => return Err(ApiError::stopping()),
                () = std::future::ready(()), if self.is_due => {}
                () = &mut self.progress => self.is_due = true,
                () = self.reader.changed() => {}
            }
            self.reader.take_turn().await;
            let batch = self.reader.read();
            let batch = batch.map_err(|gone| ApiError::new(Reason::WatchCompacted, gone))?;
            self.check_access()?;
            // New events show that there is a leader.
            let is_leaderless = batch.events.is_empty() && self.api.node.leader().is_err();
            if duration_of(is_leaderless, &mut self.leaderless_since) > LEADERLESS_MAX {
                return Err(ApiError::new(
                    Reason::NoLeader,
                    "this node has lost contact with the leader",
                ));
            }
            if duration_of(batch.ahead, &mut self.ahead_since) > AHEAD_MAX {
                let why = "this cursor is beyond the end of the log";
                return Err(ApiError::new(Reason::WatchCompacted, why));
            }
            if self.is_due || !batch.events.is_empty() {
                self.is_due = batch.more;
                return Ok(v1::WatchResponse {
                    events: batch.events.iter().map(message).collect(),
                    cursor: batch.cursor.to_string(),
                });
            }
        }
    }
}

/// Returns how long `condition` has held without a break. `since` stores the start between calls.
fn duration_of(condition: bool, since: &mut Option<Instant>) -> Duration {
    *since = condition.then(|| since.unwrap_or_else(Instant::now));
    since.map_or(Duration::ZERO, |since| since.elapsed())
}

/// Builds the first reply of a watch with `current`.
fn current_state(state: &State, scope: &Scope, cursor: Cursor) -> v1::WatchResponse {
    let free = v1::Event {
        kind: "free".to_owned(),
        scope: scope.to_string(),
        cursor: cursor.to_string(),
        time_ms: state.now_ms(),
        ..v1::Event::default()
    };
    let event = match state.held(scope) {
        None => free,
        Some(grant) => v1::Event {
            kind: "held".to_owned(),
            epoch: grant.epoch.get(),
            holder: Some(grant.holder.to_string()),
            session: Some(grant.session.hash().to_string()),
            metadata: Some(grant.terms.metadata.as_str().to_owned()),
            granted_ms: Some(ms_of(grant.epoch.get())),
            ..free
        },
    };
    v1::WatchResponse {
        cursor: event.cursor.clone(),
        events: vec![event],
    }
}

fn message(event: &WatchEvent) -> v1::Event {
    let who = event.who.as_deref();
    // A revoke's own epoch has no holder, so `who` had the epoch that ended.
    let epoch_of_holder = match event.kind {
        GrantEventKind::Revoked => event.ended,
        _ => Some(event.epoch),
    };
    v1::Event {
        kind: event.kind.as_str().to_owned(),
        scope: event.scope.to_string(),
        epoch: event.epoch.get(),
        ended: event.ended.map(u64::from),
        holder: who.map(|(holder, _)| holder.to_string()),
        session: who.map(|(_, session)| session.hash().to_string()),
        cursor: event.cursor.to_string(),
        time_ms: event.time_ms,
        cause: event.cause.map(|cause| cause.as_str().to_owned()),
        replaced_by: event.replaced_by.map(u64::from),
        metadata: who.map(|_| event.metadata.as_str().to_owned()),
        granted_ms: epoch_of_holder.map(|epoch| ms_of(epoch.get())),
    }
}
