//! The stream that tells an HTTP client of its session's losses. Any node serves it. Over gRPC, the
//! keepalive stream carries the same notices.

use std::time::Duration;

use epoch_core::{Reason, SessionId};
use epoch_machine::CommandError;
use epoch_proto::v1::KeepAliveResponse;
use epochd_net::quotas::QuotaPermit;
use epochd_node::events::notices::{Notice, NoticeSubscription, STREAMS_OF_SESSION_MAX};
use futures::stream::{self, Stream, StreamExt as _};
use tokio::sync::mpsc;

use super::keepalives::{missed_notice, notice_reply, refusal_reply};
use crate::auth::access::{AccessTarget, check_session_owner};
use crate::context::Api;
use crate::error::{ApiError, Result};
use crate::fields::parse;
use crate::rpcs::LOSSES;

/// How often an idle stream sends a line, so that proxies keep it and clients notice a dead node.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

struct LossStream {
    api: Api,
    session: SessionId,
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
        // A lagging node would take a new session for an expired one.
        let caller = self
            .admit_current(LOSSES, AccessTarget::Nothing, false)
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
        check_session_owner(&state, caller.as_ref(), &session)?;
        state
            .session(&session)
            .ok_or(CommandError::SessionExpired)?;
        let (subscription, notices) = self.node.notices.subscribe();
        subscription.add(session);
        if !subscription.has(&session) {
            let why =
                format!("this session has {STREAMS_OF_SESSION_MAX} streams on this node already");
            return Err(ApiError::new(Reason::WatchLimit, why));
        }
        let losses = LossStream {
            api: self.clone(),
            session,
            notices,
            _subscription: subscription,
            _permit: permit,
        };
        let first = stream::iter([losses.heartbeat()]);
        Ok(first.chain(stream::unfold(Some(losses), |losses| async {
            let mut losses = losses?;
            let line = losses.next_line().await;
            let line = line.unwrap_or_else(|error| refusal_reply(Some(losses.session), error));
            let losses = line.reason.is_none().then_some(losses);
            Some((line, losses))
        })))
    }
}

impl LossStream {
    async fn next_line(&mut self) -> Result<KeepAliveResponse> {
        let notice = tokio::time::timeout(HEARTBEAT_INTERVAL, self.notices.recv()).await;
        // The permission may have been revoked meanwhile, or the token may have expired.
        self.api.readmit(LOSSES, AccessTarget::Nothing)?;
        match notice {
            Ok(notice) => notice.map(notice_reply).ok_or_else(missed_notice),
            Err(_idle) => Ok(self.heartbeat()),
        }
    }

    fn heartbeat(&self) -> KeepAliveResponse {
        KeepAliveResponse {
            session_id: self.session.to_string(),
            ..KeepAliveResponse::default()
        }
    }
}
