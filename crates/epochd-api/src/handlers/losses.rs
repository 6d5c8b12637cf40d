//! The stream that tells an HTTP client of its sessions' losses. Any node serves it. Over gRPC, the
//! keepalive stream carries the same notices.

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

struct LossStream {
    api: Api,
    rpc: Rpc,
    /// The session that heartbeats and a final refusal name, if the URL names one.
    session: Option<SessionId>,
    /// The subscribed sessions that have not ended. The stream ends with the last.
    live: usize,
    notices: mpsc::Receiver<Notice>,
    _subscription: NoticeSubscription,
    _permit: QuotaPermit,
}

impl Api {
    /// Reports every loss after its first line. A line with a reason is the last.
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

    /// The same for several sessions. One that has ended gets a line, and the stream goes on.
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

    /// Subscribes to the caller's live sessions among `sessions`, and also returns the others.
    async fn open_loss_stream(
        &self,
        rpc: Rpc,
        sessions: BTreeSet<SessionId>,
    ) -> Result<(LossStream, Vec<SessionId>)> {
        // A lagging node would take a new session for an expired one.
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
        // With this lock, nothing can happen unreported between the checks and the stream.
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
