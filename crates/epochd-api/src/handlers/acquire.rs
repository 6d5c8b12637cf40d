//! Acquiring scopes, and waiting in a queue.

use std::time::Duration;

use epoch_core::{Epoch, Reason, Scope};
use epoch_proto::v1;
use epochd_machine::commands::{Acquire, AcquireMany, CancelWait};
use epochd_machine::{
    CommandError, IssuedGrant, Outcome, RequestStatus, SessionKey, Wanted, WantedRef,
};
use epochd_node::{Attached, Urgency};

use super::certify;
use super::formats::Feature;
use crate::auth::access::AccessTarget;
use crate::context::Api;
use crate::error::{ApiError, Result, unexpected};
use crate::fields::parse;
use crate::fields::reply::position;
use crate::rpcs;
use crate::transport::batches::send_alone;
use crate::transport::forward::forward_unless_leader;

impl Api {
    /// Grants a scope to a session, or waits in a queue for up to `request.wait`.
    ///
    /// A retry with the same request id returns the same grant, or resumes the same wait.
    pub(crate) async fn acquire(&self, mut request: v1::AcquireRequest) -> Result<v1::Grant> {
        let is_for_one = request.reissue || request.seen.is_some();
        let wanted = parse::wanted(&request.scope, request.any_of.as_ref(), is_for_one)?;
        let session = parse::session_id(&request.session_id)?;
        let request_id = parse::request_id(request.request_id)?;
        let wait = parse::wait(request.wait.as_ref())?;
        let terms = parse::terms(request.lock_delay.as_ref(), &request.metadata)?;
        parse::audience(&request.audience)?;
        let signatures = self.signer_count(request.signatures)?;
        if request.any_of.is_some() {
            self.require(Feature::SETS, rpcs::ACQUIRE, (&wanted).into())
                .await?;
        }
        // A call that waits keeps no copy of its set: a thousand names take about 100 KB.
        if let Some(leader) = self.remote_leader(Duration::from_millis(wait.ms()))? {
            drop(wanted);
            return match wait.ms() {
                0 => leader.forward(request).await,
                _ if self.is_batched => Err(may_queue()),
                _ => Box::pin(self.unless_stopping(leader.forward(request))).await,
            };
        }
        request.any_of = None;
        if self.is_batched && wait.ms() > 0 && !self.may_batch_wait(&wanted) {
            return Err(may_queue());
        }
        self.admit_in(&session, rpcs::ACQUIRE, (&wanted).into())?;
        self.node.check_signer_reachable()?;
        if let Some(seen) = &request.seen {
            Box::pin(self.look_for_rollback(wanted.first(), seen)).await?;
        }
        let wanted = epochd_consensus::plant!(SetPassedOver, wanted => crate::planted::shorten(wanted, &session, request_id, &self.node));
        let wanted = epochd_consensus::plant!(SetWaitsForFirst, wanted => Wanted::One(wanted.first().clone()));
        let acquire = Acquire {
            wanted: self.node.state.read().refer_to(&wanted),
            session,
            request_id,
            terms,
            wait,
            reissue: request.reissue,
        };
        let acquire = epochd_consensus::plant!(RetryReissues, acquire => crate::planted::retry(acquire, &self.node));
        let acquire = epochd_consensus::plant!(RetryTakesAnotherScope, acquire => crate::planted::retry_of_set(acquire, &self.node));
        let scope = acquire.wanted.one().cloned();
        let grant = match (self.grant_or_wait(acquire, wanted).await, scope) {
            (Err(error), Some(scope)) => return Err(self.name_holder(error, &scope)),
            (granted, _) => granted?,
        };
        self.grant_reply(&grant, request.session_id, &request.audience, signatures)
            .await
    }

    /// Proposes an admitted acquire, and waits if it is queued.
    async fn grant_or_wait(&self, mut acquire: Acquire, wanted: Wanted) -> Result<IssuedGrant> {
        let session = SessionKey::from(&acquire.session);
        let (will_queue, is_queued) = {
            let state = self.node.state.read();
            let will_queue = !acquire.wait.is_zero() && !acquire.reissue && state.is_taken(&wanted);
            let status = || {
                state.request(
                    &wanted,
                    &acquire.session,
                    acquire.request_id,
                    &acquire.terms,
                )
            };
            (
                will_queue,
                will_queue && status() == Ok(RequestStatus::Waiting),
            )
        };
        // A request that will only join the queue is not urgent, so it shares a log entry with the next
        // command. A separate entry would delay the release that the request is waiting for.
        let urgency = match will_queue {
            true => Urgency::WithNext,
            false => Urgency::Now,
        };
        // A client waits for a long time by repeating the call. Only the first call needs a
        // proposal.
        if !is_queued {
            loop {
                match self.propose_with(acquire.clone().into(), urgency).await? {
                    Outcome::Granted { grant, .. } if self.claim(&grant) => return Ok(grant),
                    // The session did not claim the grant in time, so the grant is being released.
                    // Propose the acquire again to learn the outcome.
                    Outcome::Granted { .. } => {}
                    Outcome::SetUnknown => acquire.wanted = WantedRef::Given(wanted.clone()),
                    Outcome::Waiting => break,
                    other => return Err(unexpected(&other)),
                }
            }
        }
        // A batched call may not wait. The wait stays queued, and the client resumes it with an
        // unbatched call.
        if self.is_batched {
            return Err(may_queue());
        }
        // Exchange this call's copy of a set for the state's.
        let queued = self.node.state.read().wait(session, acquire.request_id);
        let wanted = queued.unwrap_or(wanted);
        acquire.wanted = WantedRef::Given(wanted.clone());
        Box::pin(self.unless_stopping(self.wait_in_queue(&wanted, &acquire))).await
    }

    /// Adds the scope's holder to a refusal that it has caused, if the caller may read the scope.
    fn name_holder(&self, mut error: ApiError, scope: &Scope) -> ApiError {
        if !matches!(error.reason, Reason::ScopeHeld | Reason::WaitExpired)
            || !self.is_permitted(rpcs::GET, AccessTarget::Scope(scope))
        {
            return error;
        }
        // The scope may have changed hands since the refusal.
        let held = self.node.state.read().held(scope);
        let is_named = |epoch: Epoch| {
            error
                .detail("epoch")
                .is_none_or(|named| named == epoch.to_string())
        };
        let Some(grant) = held.filter(|grant| is_named(grant.epoch)) else {
            return error;
        };
        if error.reason == Reason::ScopeHeld {
            let why = format!(
                "the scope is held by {}, at epoch {}",
                grant.holder, grant.epoch
            );
            error.message = ApiError::new(Reason::ScopeHeld, why).message;
        }
        error.with_detail("holder", grant.holder)
    }

    /// Waits until the queued acquire is granted, cancelled or timed out. If the call is cut off,
    /// the wait keeps its position in the queue for the retry.
    async fn wait_in_queue(&self, wanted: &Wanted, acquire: &Acquire) -> Result<IssuedGrant> {
        let &Acquire {
            ref session,
            request_id,
            ref terms,
            wait,
            ..
        } = acquire;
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
                .request(wanted, session, request_id, terms);
            // Check access after reading the state, so that the caller learns nothing that happened
            // after it lost access. If the check fails, the wait stays queued for a retry, and a
            // grant stays unclaimed.
            self.check_token_still_valid()?;
            if requested.is_ok() {
                self.readmit(rpcs::ACQUIRE, wanted.into())?;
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
                    let mut error = self.name_holder(refusal.into(), &scope);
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
        let named = Some(&*request.scope).filter(|scope| !scope.is_empty());
        let scope = parse::optional("scope", named)?;
        let session = parse::session_id(&request.session_id)?;
        let request_id = parse::request_id(request.request_id)?;
        if scope.is_none() {
            let feature = Feature::CANCEL_WITHOUT_SCOPE;
            self.require(feature, rpcs::CANCEL_WAIT, AccessTarget::Nothing)
                .await?;
        }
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
                let (scope, epoch) = granted.unzip();
                Ok(v1::CancelWaitResponse {
                    cancelled,
                    epoch: epoch.map(u64::from),
                    scope: scope.filter(|_| request.scope.is_empty()).map(String::from),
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
