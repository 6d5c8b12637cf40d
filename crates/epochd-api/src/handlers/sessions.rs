//! Sessions: opening, closing and reading them.

use std::time::Duration;

use epoch_core::{AttemptNumber, Holder, OpenId, Reason, SessionId, Thumbprint};
use epoch_proto::{duration, v1};
use epochd_consensus::clock;
use epochd_machine::commands::{Close, Open};
use epochd_machine::{
    CommandError, Outcome, Page, SessionItem, SessionKey, SessionState, TaskKey, Ttl, Wanted,
};
use epochd_node::ProposeError;
use tokio::time::Instant;
use uuid::Uuid;

use super::keepalives::renew;
use crate::auth::access::{AccessTarget, check_session_owner};
use crate::context::Api;
use crate::error::{ApiError, Result, unexpected};
use crate::fields::page;
use crate::fields::parse::{self, InField as _};
use crate::fields::reply::position;
use crate::rpcs;
use crate::transport::forward::forward_unless_leader;

/// How often a Close checks whether all of its session's scopes have been freed.
const SWEPT_POLL: Duration = Duration::from_millis(20);
/// How long a Close waits for its session's scopes to be freed. This is shorter than a follower's
/// time-out for a forwarded call.
const SWEPT_WITHIN: Duration = Duration::from_secs(4);
/// How long a repeated Close waits for the scopes to be freed. This is shorter than a client's time-out
/// for one try.
const SWEPT_WITHIN_RETRY: Duration = Duration::from_secs(1);

impl Api {
    /// Opens a session, and optionally acquires its first scope. A retry with the same open id
    /// returns the same session, and renews it.
    pub(crate) async fn open(&self, mut request: v1::OpenRequest) -> Result<v1::Session> {
        let holder = Holder::parse(&request.holder).in_field("holder")?;
        let ttl = parse::ttl(request.ttl.as_ref())?;
        let stall_limit = parse::stall_limit(request.stall_limit.as_ref())?;
        let holder_key: Option<Thumbprint> =
            parse::optional("holder_key", request.holder_key.as_deref())?;
        let open_id = parse::optional("open_id", request.open_id.as_deref())?;
        let open_id = open_id.unwrap_or_else(|| OpenId(Uuid::new_v4()));
        request.open_id = Some(open_id.to_string());
        let attempt = self.parse_attempt(&request)?;
        let first = request.acquire.as_ref();
        let first = first.map(|first| self.parse_first_acquire(first));
        let first = first.transpose()?;
        let arrived = clock::boot();
        forward_unless_leader!(self, request);
        // A caller with a credential owns its session even while the cluster has no permissions, so
        // that it keeps the session when the first permission is granted.
        let principal = self
            .admit(rpcs::OPEN, AccessTarget::Holder(&holder))?
            .or_else(|| {
                let principal = self.principal(&self.node.state.read());
                principal.filter(|principal| principal.owns(&holder))
            });
        #[cfg(feature = "planted-bugs")]
        let attempt =
            attempt.map(|terms| crate::planted::renumber(terms, principal.as_ref(), &self.node));
        let task = attempt.as_ref().map(|attempt| {
            (
                TaskKey::new(principal.as_ref(), &attempt.task),
                attempt.number,
            )
        });
        let open = Open {
            open_id,
            principal,
            holder: holder.clone(),
            ttl,
            stall_limit,
            holder_key: holder_key.map(|key| *key.as_bytes()),
            attempt,
        };
        let command = self.open_command(open, first.as_ref()).await?;
        let (session, is_new, grant) = match self.propose(command).await? {
            Outcome::Opened { session, new, .. } => (session, new, None),
            Outcome::OpenedAndAcquired {
                session,
                new,
                grant,
            } => (session, new, grant),
            other => return Err(unexpected(&other)),
        };
        self.begin_lease(&session, is_new, arrived, task).await?;
        let grant = match first.zip(grant) {
            Some((first, grant)) => self.first_grant_reply(&first, &grant, ttl).await,
            None => None,
        };
        Ok(v1::Session {
            session_id: session.to_string(),
            ttl: Some(duration_of(ttl)),
            holder: holder.to_string(),
            session: session.hash().to_string(),
            stall_limit: stall_limit.map(duration_of),
            holder_key: holder_key.map(|key| key.to_string()),
            task: request.task,
            attempt: request.attempt,
            grant,
        })
    }

    /// Starts or renews the lease once an Open is applied. The caller counts the TTL from this
    /// request, even if the request is a retry and the session already exists.
    async fn begin_lease(
        &self,
        session: &SessionId,
        is_new: bool,
        arrived: Duration,
        task: Option<(TaskKey, AttemptNumber)>,
    ) -> Result<()> {
        // The Open has taken effect. If the leadership is lost, report an unknown outcome, because
        // `NotLeader` would mean that nothing happened.
        let leadership = self.node.serving().ok_or(ProposeError::Unknown)?;
        let renewed = {
            let state = self.node.state.read();
            let mut leases = self.node.leases();
            leases.opened(SessionKey::from(session), arrived);
            renew(&state, &mut leases, leadership, session, None, arrived)
        };
        if let Some((task, number)) = task {
            Box::pin(self.await_replacement(&task, number)).await?;
        }
        renewed.ok_or(CommandError::SessionExpired)??;
        if !is_new {
            epochd_consensus::plant!(RepeatedOpenUnreplicated => return Ok(()));
            let renewed = vec![(SessionKey::from(session), arrived)];
            self.node.keepalives.confirm(renewed).await?;
        }
        Ok(())
    }

    /// Ends a session, and waits until its scopes are free. Another principal's session is reported
    /// like an unknown one: `closed` is false.
    pub(crate) async fn close(&self, request: v1::CloseRequest) -> Result<v1::CloseResponse> {
        let session = parse::session_id(&request.session_id)?;
        forward_unless_leader!(self, request);
        let principal = self.admit(rpcs::CLOSE, AccessTarget::Nothing)?;
        let ending = self.node.state.read().ending_session(&session).cloned();
        if let Some(ending) = ending {
            if principal.is_some() && ending.principal != principal {
                return Ok(v1::CloseResponse { closed: false });
            }
            self.await_sweep(&session, Instant::now() + SWEPT_WITHIN_RETRY)
                .await?;
            let closed = ending.is_closed();
            return Ok(v1::CloseResponse { closed });
        }
        if check_session_owner(&self.node.state.read(), principal.as_ref(), &session).is_err() {
            return Ok(v1::CloseResponse { closed: false });
        }
        let arrived = Instant::now();
        let stalled = self.node.has_stalled((&session).into());
        let closed = match self.propose(Close { session, stalled }).await? {
            Outcome::Closed { closed, .. } => closed,
            other => return Err(unexpected(&other)),
        };
        self.await_sweep(&session, arrived + SWEPT_WITHIN).await?;
        Ok(v1::CloseResponse { closed })
    }

    /// Waits until the session's scopes are free. For a large session, that takes many log entries.
    async fn await_sweep(&self, session: &SessionId, until: Instant) -> Result<()> {
        let grants_left = || Some(self.node.state.read().ending_session(session)?.owned.grants);
        while let Some(left) = grants_left() {
            self.node.serving().ok_or_else(ApiError::not_leader)?;
            if Instant::now() >= until {
                let why = format!(
                    "the session has ended, and {left} of its scopes are still being freed; to wait \
                     for that, close it again"
                );
                return Err(ApiError::verbatim(Reason::NoQuorum, why));
            }
            tokio::time::sleep(SWEPT_POLL).await;
        }
        Ok(())
    }

    /// Reads a session, with one page of its grants and waits. The listed grants count as claimed.
    pub(crate) async fn get_session(
        &self,
        request: v1::GetSessionRequest,
    ) -> Result<v1::SessionState> {
        let id = parse::session_id(&request.session_id)?;
        let limit = parse::rows("limit", request.limit)?;
        let after = page::decode(request.page.as_deref())?;
        self.reserve_large_reply().await?;
        forward_unless_leader!(self, request);
        self.admit_in(&id, rpcs::GET_SESSION, AccessTarget::Nothing)?;
        let _turn = self
            .confirm_scan(rpcs::GET_SESSION, AccessTarget::Nothing)
            .await?;
        let state = self.node.state.read();
        let session = state.session(&id).ok_or(CommandError::SessionExpired)?;
        let items = state
            .session_page(&id, after.as_ref(), limit)
            .ok_or(CommandError::SessionExpired)?;
        let mut reply = v1::SessionState {
            session: id.hash().to_string(),
            holder: session.holder.to_string(),
            ttl: Some(duration_of(session.ttl)),
            left: self.ttl_left(SessionKey::from(&id)),
            stall_limit: session.stall_limit.map(duration_of),
            grants: Vec::new(),
            waits: Vec::new(),
            next_page: items.next.as_ref().map(page::encode),
            task: session.attempt_terms().map(|terms| terms.task.to_string()),
            attempt: session.attempt_terms().map(|terms| terms.number.get()),
        };
        for item in items.items {
            match item {
                SessionItem::Grant(grant) => {
                    self.claim(&grant);
                    reply.grants.push(v1::SessionGrant {
                        scope: grant.scope.to_string(),
                        epoch: grant.epoch.get(),
                        request_id: grant.request_id.map_or(0, u64::from),
                        position: Some(position(grant.position)),
                        metadata: grant.terms.metadata.as_str().to_owned(),
                    });
                }
                SessionItem::Wait {
                    wanted,
                    request_id,
                    ahead,
                } => reply.waits.push(v1::SessionWait {
                    scope: wanted.first().to_string(),
                    request_id: request_id.get(),
                    ahead: u32::try_from(ahead).unwrap_or(u32::MAX),
                    any_of: match wanted {
                        Wanted::One(_) => None,
                        Wanted::Any(set) => u32::try_from(set.scopes().len()).ok(),
                    },
                }),
            }
        }
        Ok(reply)
    }

    /// Lists one page of sessions. The reply has their hashes, never their secret ids.
    pub(crate) async fn list_sessions(
        &self,
        request: v1::ListSessionsRequest,
    ) -> Result<v1::ListSessionsResponse> {
        let holder = parse::holder_filter(&request.holder)?;
        let limit = parse::rows("limit", request.limit)?;
        let after = page::decode(request.page.as_deref())?;
        self.reserve_large_reply().await?;
        forward_unless_leader!(self, request);
        let principal = self.admit(rpcs::LIST_SESSIONS, AccessTarget::Nothing)?;
        let _turn = self
            .confirm_scan(rpcs::LIST_SESSIONS, AccessTarget::Nothing)
            .await?;
        let state = self.node.state.read();
        // Only an operator sees other principals' sessions.
        let owner = principal.filter(|who| !state.may_operate(Some(who)));
        let wanted = |session: &SessionState| {
            holder
                .as_ref()
                .is_none_or(|holder| *holder == session.holder)
                && (owner.is_none() || session.principal == owner)
        };
        let Page { items, next } = state.list_sessions(wanted, after, limit);
        let sessions = items
            .into_iter()
            .map(|(key, session)| self.summary(key, session));
        Ok(v1::ListSessionsResponse {
            sessions: sessions.collect(),
            next_page: next.as_ref().map(page::encode),
        })
    }

    fn summary(&self, key: SessionKey, session: &SessionState) -> v1::SessionSummary {
        v1::SessionSummary {
            session: key.with(session.open_id).hash().to_string(),
            holder: session.holder.to_string(),
            ttl: Some(duration_of(session.ttl)),
            left: self.ttl_left(key),
            stall_limit: session.stall_limit.map(duration_of),
            grants: session.owned.grants,
            waits: session.owned.waits,
            task: session.attempt_terms().map(|terms| terms.task.to_string()),
            attempt: session.attempt_terms().map(|terms| terms.number.get()),
        }
    }

    fn ttl_left(&self, key: SessionKey) -> Option<prost_types::Duration> {
        let left = self.node.leases().left(key, clock::boot())?;
        Some(duration::from_ms(clock::ms(left)))
    }
}

fn duration_of(ttl: Ttl) -> prost_types::Duration {
    duration::from_ms(ttl.ms())
}
