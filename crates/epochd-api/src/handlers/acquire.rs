//! Acquiring scopes, and waiting in a scope's queue.

use std::time::Duration;

use epoch_core::{RequestId, Scope, SessionId};
use epoch_proto::v1;
use epochd_machine::commands::{Acquire, AcquireMany, CancelWait};
use epochd_machine::{
    CommandError, GrantTerms, IssuedGrant, Outcome, RequestStatus, SessionKey, Wait,
};
use epochd_node::{Attached, Urgency};

use super::certify;
use crate::auth::access::AccessTarget;
use crate::context::Api;
use crate::error::{ApiError, Result, unexpected};
use crate::fields::parse;
use crate::fields::reply::position;
use crate::rpcs;
use crate::transport::batches::send_alone;
use crate::transport::forward::forward_unless_leader;

impl Api {
    /// Grants a scope to a session, or waits in the scope's queue for up to `request.wait`.
    ///
    /// A retry with the same request id returns the same grant, or resumes the same wait.
    pub(crate) async fn acquire(&self, request: v1::AcquireRequest) -> Result<v1::Grant> {
        let scope = parse::scope(&request.scope)?;
        let session = parse::session_id(&request.session_id)?;
        let request_id = parse::request_id(request.request_id)?;
        let wait = parse::wait(request.wait.as_ref())?;
        let terms = parse::terms(request.lock_delay.as_ref(), &request.metadata)?;
        parse::audience(&request.audience)?;
        let signatures = self.signer_count(request.signatures)?;
        if let Some(leader) = self.remote_leader(Duration::from_millis(wait.ms()))? {
            return match wait.ms() {
                0 => leader.forward(request).await,
                _ if self.is_batched => Err(may_queue()),
                _ => Box::pin(self.unless_stopping(leader.forward(request))).await,
            };
        }
        if self.is_batched && wait.ms() > 0 && !self.may_batch_wait(&scope) {
            return Err(may_queue());
        }
        self.admit_in(&session, rpcs::ACQUIRE, AccessTarget::Scope(&scope))?;
        self.node.check_signer_reachable()?;
        if let Some(seen) = &request.seen {
            Box::pin(self.look_for_rollback(&scope, seen)).await?;
        }
        let acquire = Acquire {
            scope: scope.clone(),
            session,
            request_id,
            terms: terms.clone(),
            wait,
            reissue: request.reissue,
        };
        let acquire = epochd_consensus::plant!(RetryReissues, acquire => crate::planted::retry(acquire, &self.node));
        // A request that will only join the queue is not urgent, so it shares a log entry with the next
        // command. A separate entry would delay the release that the request is waiting for.
        let will_queue =
            wait.ms() > 0 && !request.reissue && self.node.state.read().held(&scope).is_some();
        let urgency = if will_queue {
            Urgency::WithNext
        } else {
            Urgency::Now
        };
        // A client waits for a long time by repeating the call. Only the first call needs a
        // proposal.
        let is_queued = will_queue && self.is_queued(&acquire);
        let grant = loop {
            let outcome = match is_queued {
                true => Outcome::Waiting,
                false => self.propose_with(acquire.clone().into(), urgency).await?,
            };
            match outcome {
                Outcome::Granted { grant, .. } if self.claim(&grant) => break grant,
                // The session did not claim the grant in time, so the grant is being released. Propose
                // the acquire again to learn the outcome.
                Outcome::Granted { .. } => {}
                // A batched call may not wait. The wait stays queued, and the client resumes it
                // with an unbatched call.
                Outcome::Waiting if self.is_batched => return Err(may_queue()),
                Outcome::Waiting => {
                    let wait = self.wait_in_queue(&scope, &session, request_id, &terms, wait);
                    break Box::pin(self.unless_stopping(wait)).await?;
                }
                other => return Err(unexpected(&other)),
            }
        };
        self.grant_reply(&grant, request.session_id, &request.audience, signatures)
            .await
    }

    /// Whether an earlier call has already put this request into the scope's queue.
    fn is_queued(&self, acquire: &Acquire) -> bool {
        let session = &acquire.session;
        let request_id = acquire.request_id;
        let state = self.node.state.read();
        let status = state.request(&acquire.scope, session, request_id, &acquire.terms);
        matches!(status, Ok(RequestStatus::Waiting))
    }

    /// Waits until the queued acquire is granted, cancelled or timed out. If the call is cut off,
    /// the wait keeps its position in the queue for the retry.
    async fn wait_in_queue(
        &self,
        scope: &Scope,
        session: &SessionId,
        request_id: RequestId,
        terms: &GrantTerms,
        wait: Wait,
    ) -> Result<IssuedGrant> {
        let leadership = self.node.serving();
        let id = (SessionKey::from(session), request_id);
        let attached = Attached::new(&self.node, id, wait, self.keeps_wait_deadline);
        loop {
            let mut woken = std::pin::pin!(attached.woken());
            woken.as_mut().enable();
            if leadership.is_none() || self.node.serving() != leadership {
                return Err(ApiError::not_leader());
            }
            let requested = self
                .node
                .state
                .read()
                .request(scope, session, request_id, terms);
            // Check access after reading the state, so that the caller learns nothing that happened
            // after it lost access. If the check fails, the wait stays queued for a retry, and a
            // grant stays unclaimed.
            self.check_token_still_valid()?;
            if requested.is_ok() {
                self.readmit(rpcs::ACQUIRE, AccessTarget::Scope(scope))?;
            }
            let ended = match requested {
                Ok(RequestStatus::Waiting) => {
                    woken.await;
                    continue;
                }
                Ok(RequestStatus::Granted(grant)) => Ok(*grant),
                // The request was queued and is now unknown, so its wait has ended.
                Ok(RequestStatus::New) => Err(CommandError::WaitExpired),
                Err(refusal) => Err(refusal),
            };
            attached.answered();
            return Ok(ended?);
        }
    }

    /// Records that the session knows of this grant, so that it is not released as unclaimed.
    /// Returns false if that release has already begun.
    pub(crate) fn claim(&self, grant: &IssuedGrant) -> bool {
        grant.request_id.is_none_or(|request_id| {
            let id = (SessionKey::from(&grant.session), request_id);
            self.node.queues().claim(&id)
        })
    }

    /// Builds the reply for a grant, with a newly signed certificate.
    pub(super) async fn grant_reply(
        &self,
        grant: &IssuedGrant,
        session_id: String,
        audience: &[String],
        signatures: usize,
    ) -> Result<v1::Grant> {
        Ok(v1::Grant {
            scope: grant.scope.as_str().to_owned(),
            epoch: grant.epoch.get(),
            holder: grant.holder.as_str().to_owned(),
            session_id,
            certificate: certify::grant(&self.node, grant, audience, signatures).await?,
            incarnation: self.node.bootstrap.incarnation.0.into(),
            position: Some(position(grant.position)),
        })
    }

    /// Grants all of the scopes or none of them, without waiting. A refusal names the scope that
    /// caused it.
    pub(crate) async fn acquire_many(
        &self,
        request: v1::AcquireManyRequest,
    ) -> Result<v1::AcquireManyResponse> {
        let scopes = parse::scopes(&request.scopes)?;
        let session = parse::session_id(&request.session_id)?;
        let request_id = parse::request_id(request.request_id)?;
        let terms = parse::terms(request.lock_delay.as_ref(), &request.metadata)?;
        parse::audience(&request.audience)?;
        let signatures = self.signer_count(request.signatures)?;
        forward_unless_leader!(self, request);
        let all: Vec<_> = scopes.iter().collect();
        self.admit_in(&session, rpcs::ACQUIRE_MANY, AccessTarget::Scopes(&all))?;
        self.node.check_signer_reachable()?;
        let acquire = AcquireMany {
            scopes,
            session,
            request_id,
            terms,
        };
        let grants = loop {
            match self.propose(acquire.clone()).await? {
                Outcome::GrantedMany { grants, .. } => {
                    // As in `acquire`, propose again if a grant is being released because it was not
                    // claimed in time.
                    if grants.iter().all(|grant| self.claim(grant)) {
                        break grants;
                    }
                }
                Outcome::RefusedMany { scope, refusal } => {
                    let mut error = ApiError::from(refusal);
                    error.message = format!("{scope}: {}", error.message);
                    return Err(error.with_detail("scope", scope));
                }
                other => return Err(unexpected(&other)),
            }
        };
        let certified = grants.iter().map(|grant| {
            self.grant_reply(
                grant,
                request.session_id.clone(),
                &request.audience,
                signatures,
            )
        });
        Ok(v1::AcquireManyResponse {
            grants: futures::future::try_join_all(certified).await?,
        })
    }

    /// Removes a wait from its queue. If the wait was granted first, the reply has the grant's
    /// epoch, and the grant counts as claimed.
    pub(crate) async fn cancel_wait(
        &self,
        request: v1::CancelWaitRequest,
    ) -> Result<v1::CancelWaitResponse> {
        let scope = parse::scope(&request.scope)?;
        let session = parse::session_id(&request.session_id)?;
        let request_id = parse::request_id(request.request_id)?;
        forward_unless_leader!(self, request);
        self.admit_in(&session, rpcs::CANCEL_WAIT, AccessTarget::Nothing)?;
        let cancel = CancelWait {
            scope,
            session,
            request_id,
        };
        match self.propose(cancel).await? {
            Outcome::WaitCancelled { cancelled, granted } => {
                let id = (SessionKey::from(&session), request_id);
                self.node.queues().claim(&id);
                Ok(v1::CancelWaitResponse {
                    cancelled,
                    epoch: granted.map(u64::from),
                })
            }
            other => Err(unexpected(&other)),
        }
    }
}

/// Returns the refusal of a batched acquire that might have to wait.
fn may_queue() -> ApiError {
    send_alone("this acquire may have to wait")
}
