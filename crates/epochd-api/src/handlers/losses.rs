//! The stream that notifies an HTTP client of its sessions' losses. Any node serves it. Over gRPC,
//! the keepalive stream carries the same notices.

use std::collections::BTreeSet;
use std::time::Duration;

use epoch_core::{Reason, SessionId};
use epoch_proto::v1::KeepAliveResponse;
use epochd_machine::CommandError;
use epochd_net::quotas::QuotaPermit;
use epochd_node::events::notices::{Notice, NoticeSubscription, STREAMS_OF_SESSION_MAX};
use futures::stream::{self, Stream, StreamExt as _};
use tokio::sync::mpsc;

use super::keepalives::{missed_notice, notice_reply, refusal_reply};
use crate::auth::access::{AccessTarget, check_session_owner};
use crate::auth::needs::Rpc;
use crate::context::Api;
use crate::error::{ApiError, Result};
use crate::fields::parse;
use crate::rpcs::{LOSSES, LOSSES_OF_MANY};

/// How often an idle stream sends a line, so that proxies keep it and clients notice a dead node.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

/// An open stream of losses, with its subscription and its quota permit.
struct LossStream {
    api: Api,
    rpc: Rpc,
    /// The session id to put into heartbeats and into a final refusal. `None` for a stream of
    /// several sessions.
    session: Option<SessionId>,
    /// How many subscribed sessions have not ended. The stream ends when this reaches 0.
    live: usize,
    notices: mpsc::Receiver<Notice>,
    _subscription: NoticeSubscription,
    _permit: QuotaPermit,
}

impl Api {
    /// Streams one session's losses. Every loss that happens after the first line is reported. A line
    /// that has a `reason` field ends the stream.
    pub(crate) async fn losses(
        &self,
        session: &str,
    ) -> Result<impl Stream<Item = KeepAliveResponse> + Send + use<>> {
        let session = parse::session_id(session)?;
        let (mut losses, expired) = self.open_loss_stream(LOSSES, [session].into()).await?;
        if !expired.is_empty() {
            return Err(CommandError::SessionExpired.into());
        }
        losses.session = Some(session);
        Ok(losses.into_lines(expired))
    }

    /// Streams the losses of several sessions. A session that has ended gets a line, and the stream
    /// continues for the others.
    pub(crate) async fn losses_of_many(
        &self,
        sessions: Vec<String>,
    ) -> Result<impl Stream<Item = KeepAliveResponse> + Send + use<>> {
        parse::session_count("session_ids", sessions.len())?;
        let sessions = sessions.iter().map(|id| parse::session_id(id));
        let sessions = sessions.collect::<Result<_>>()?;
        let (losses, expired) = self.open_loss_stream(LOSSES_OF_MANY, sessions).await?;
        Ok(losses.into_lines(expired))
    }

    /// Subscribes to those of `sessions` that are live and belong to the caller. Returns the stream
    /// and the remaining sessions.
    async fn open_loss_stream(
        &self,
        rpc: Rpc,
        sessions: BTreeSet<SessionId>,
    ) -> Result<(LossStream, Vec<SessionId>)> {
        // Catch up first, or a lagging node would report a new session as expired.
        let caller = self
            .admit_current(rpc, AccessTarget::Nothing, false)
            .await?;
        let connection = self.connection.as_ref();
        let Some(permit) =
            connection.and_then(|connection| connection.reserve_loss_stream(caller.as_ref()))
        else {
            let why =
                "this node is at its limit of loss streams, or this principal has half of them";
            return Err(ApiError::new(Reason::WatchLimit, why));
        };
        // Hold the state's lock from the checks until the subscription, so that no loss in between
        // goes unreported.
        let state = self.node.state.read();
        let (live, expired): (Vec<_>, Vec<_>) = sessions.into_iter().partition(|id| {
            state.session(id).is_some() && check_session_owner(&state, caller.as_ref(), id).is_ok()
        });
        let (subscription, notices) = self.node.notices.subscribe();
        for session in &live {
            subscription.add(*session);
            if !subscription.has(session) {
                let why =
                    format!("a session has {STREAMS_OF_SESSION_MAX} streams on this node already");
                return Err(ApiError::new(Reason::WatchLimit, why));
            }
        }
        let losses = LossStream {
            api: self.clone(),
            rpc,
            session: None,
            live: live.len(),
            notices,
            _subscription: subscription,
            _permit: permit,
        };
        Ok((losses, expired))
    }
}

impl LossStream {
    /// Yields a heartbeat, then a line for each `expired` session, then the losses as they happen.
    fn into_lines(self, expired: Vec<SessionId>) -> impl Stream<Item = KeepAliveResponse> + Send {
        let first = stream::iter([self.heartbeat()]);
        let expired = stream::iter(expired).map(|id| notice_reply(Notice::Session(id)));
        let later = stream::unfold(Some(self), |losses| async {
            let mut losses = losses.filter(|losses| losses.live > 0)?;
            Some(match losses.next_line().await {
                Ok(line) => (line, Some(losses)),
                Err(error) => (refusal_reply(losses.session, error), None),
            })
        });
        first.chain(expired).chain(later)
    }

    /// Waits for the next loss, and returns a heartbeat if none comes in time.
    async fn next_line(&mut self) -> Result<KeepAliveResponse> {
        let notice = tokio::time::timeout(HEARTBEAT_INTERVAL, self.notices.recv()).await;
        // The permission may have been revoked meanwhile, or the token may have expired.
        self.api.readmit(self.rpc, AccessTarget::Nothing)?;
        let Ok(notice) = notice else {
            return Ok(self.heartbeat());
        };
        let notice = notice.ok_or_else(missed_notice)?;
        if matches!(notice, Notice::Session(_)) {
            self.live = self.live.saturating_sub(1);
        }
        Ok(notice_reply(notice))
    }

    fn heartbeat(&self) -> KeepAliveResponse {
        KeepAliveResponse {
            session_id: self.session.map_or_else(String::new, |id| id.to_string()),
            ..KeepAliveResponse::default()
        }
    }
}
