//! Existing grants: releasing, transferring, revoking, certifying and reading them.

use epoch_core::Reason;
use epoch_core::epoch_time::ms_of;
use epoch_proto::v1;
use epochd_machine::commands::{Release, Revoke, Transfer};
use epochd_machine::{Outcome, ScopeState, State};
use epochd_node::events::watch;

use super::certify;
use crate::auth::access::AccessTarget;
use crate::auth::visible::VisibleScopes;
use crate::context::Api;
use crate::error::{ApiError, Result, unexpected};
use crate::fields::page;
use crate::fields::parse::{self, InField as _};
use crate::fields::reply::position;
use crate::rpcs;
use crate::transport::forward::forward_unless_leader;

impl Api {
    /// Ends a session's grant. The epoch identifies the grant, so a late retry cannot release a
    /// newer one.
    pub(crate) async fn release(&self, request: v1::ReleaseRequest) -> Result<v1::ReleaseResponse> {
        let scope = parse::scope(&request.scope)?;
        let session = parse::session_id(&request.session_id)?;
        let epoch = parse::epoch(request.epoch)?;
        forward_unless_leader!(self, request);
        self.admit_in(&session, rpcs::RELEASE, AccessTarget::Nothing)?;
        let release = Release {
            scope,
            session,
            epoch,
            unclaimed: false,
        };
        match self.propose(release).await? {
            Outcome::Released { released } => Ok(v1::ReleaseResponse { released }),
            other => Err(unexpected(&other)),
        }
    }

    /// Hands a grant's scope to another session, under a new epoch.
    pub(crate) async fn transfer(
        &self,
        request: v1::TransferRequest,
    ) -> Result<v1::TransferResponse> {
        let scope = parse::scope(&request.scope)?;
        let session = parse::session_id(&request.session_id)?;
        let epoch = parse::epoch(request.epoch)?;
        let to = request.to.parse().in_field("to")?;
        forward_unless_leader!(self, request);
        self.admit_in(&session, rpcs::TRANSFER, AccessTarget::Nothing)?;
        let transfer = Transfer {
            scope,
            session,
            epoch,
            to,
        };
        match self.propose(transfer).await? {
            Outcome::Transferred { epoch, .. } => Ok(v1::TransferResponse {
                scope: request.scope,
                epoch: epoch.get(),
            }),
            other => Err(unexpected(&other)),
        }
    }

    /// Takes a scope from its holder. Returns a certificate of a new epoch without a holder, with
    /// which the caller can fence the old holder out of a resource.
    pub(crate) async fn revoke(&self, request: v1::RevokeRequest) -> Result<v1::RevokeResponse> {
        let scope = parse::scope(&request.scope)?;
        let epoch = request.epoch.map(parse::epoch).transpose()?;
        let signatures = self.signer_count(request.signatures)?;
        forward_unless_leader!(self, request);
        let by = self.admit(rpcs::REVOKE, AccessTarget::Scope(&scope))?;
        let mut revoked = self.propose(Revoke { by, scope, epoch }).await;
        // The standard advice for this reason is meant for a worker. Replace it with advice for an
        // operator.
        if let Err(error) = &mut revoked
            && error.reason == Reason::EpochSuperseded
        {
            error.message =
                "the scope is not at this epoch any more; get the scope, and check whether \
                             its current grant has to be revoked"
                    .to_owned();
        }
        match revoked? {
            Outcome::Revoked {
                scope,
                epoch,
                position,
                ended,
            } => {
                tracing::info!(%scope, %epoch, ended, "revoked by an operator");
                let signed = certify::holderless(&self.node, &scope, epoch, position, signatures);
                Ok(v1::RevokeResponse {
                    scope: scope.to_string(),
                    epoch: epoch.get(),
                    certificate: signed.await?,
                })
            }
            other => Err(unexpected(&other)),
        }
    }

    /// Signs a fresh certificate for a grant, after confirming that the grant is still current.
    pub(crate) async fn certify(&self, request: v1::CertifyRequest) -> Result<v1::CertifyResponse> {
        let scope = parse::scope(&request.scope)?;
        let session = parse::session_id(&request.session_id)?;
        let epoch = parse::epoch(request.epoch)?;
        parse::audience(&request.audience)?;
        let signatures = self.signer_count(request.signatures)?;
        forward_unless_leader!(self, request);
        self.admit_in(&session, rpcs::CERTIFY, AccessTarget::Scope(&scope))?;
        self.confirm_read(rpcs::CERTIFY, AccessTarget::Scope(&scope))
            .await?;
        let grant = self
            .node
            .state
            .read()
            .current_grant(&scope, &session, epoch)?;
        self.claim(&grant);
        Ok(v1::CertifyResponse {
            certificate: certify::grant(&self.node, &grant, &request.audience, signatures).await?,
        })
    }

    /// Reads a scope's grant and queue. The read is linearizable.
    pub(crate) async fn get(&self, request: v1::GetRequest) -> Result<v1::ScopeState> {
        let scope = parse::scope(&request.scope)?;
        let queue_limit = parse::rows("queue_limit", request.queue_limit)?;
        forward_unless_leader!(self, request);
        self.admit(rpcs::GET, AccessTarget::Scope(&scope))?;
        self.confirm_read(rpcs::GET, AccessTarget::Scope(&scope))
            .await?;
        let state = self.node.state.read().scope(&scope, queue_limit);
        Ok(scope_state(state))
    }

    /// Lists one page of the held scopes, or of those in their lock delay, with a cursor from which
    /// a watch can continue.
    pub(crate) async fn list(&self, request: v1::ListRequest) -> Result<v1::ListResponse> {
        let prefix = parse::prefix(&request.prefix)?;
        let holder = parse::holder_filter(&request.holder)?;
        if request.delayed && holder.is_some() {
            return Err(ApiError::field(
                "holder",
                "a scope in its lock delay has none: give a prefix",
            ));
        }
        let limit = parse::rows("limit", request.limit)?;
        let after = page::decode(request.page.as_deref())?;
        self.reserve_large_reply().await?;
        forward_unless_leader!(self, request);
        let visible =
            |state: &State| VisibleScopes::of(state, self.principal(state).as_ref(), prefix);
        // A caller that may read nothing here is denied, because an empty list would look as if
        // nothing were held.
        let readable = request
            .readable_only
            .then(|| visible(&self.node.state.read()));
        let first = readable
            .as_ref()
            .and_then(|readable| readable.prefixes().next());
        let target = AccessTarget::Prefix(first.unwrap_or(prefix));
        self.admit(rpcs::LIST, target)?;
        let _turn = self.confirm_scan(rpcs::LIST, target).await?;
        let state = self.node.state.read();
        let list = |prefix: &str, limit| match request.delayed {
            true => state.list_delayed(prefix, after.as_ref(), limit),
            false => state.list(prefix, holder.as_ref(), after.as_ref(), limit),
        };
        let found = match request.readable_only {
            true => visible(&state).page(limit, list),
            false => list(prefix, limit),
        };
        Ok(v1::ListResponse {
            scopes: found.items.into_iter().map(scope_state).collect(),
            next_page: found.next.as_ref().map(page::encode),
            cursor: watch::end_of(state.index()).to_string(),
            delayed: request.delayed.then_some(true),
        })
    }
}

fn scope_state(state: ScopeState) -> v1::ScopeState {
    let grant = state.held;
    v1::ScopeState {
        scope: state.scope.to_string(),
        held: grant.is_some(),
        epoch: grant.as_ref().map(|grant| grant.epoch.get()),
        holder: grant.as_ref().map(|grant| grant.holder.to_string()),
        session: grant.as_ref().map(|grant| grant.session.to_string()),
        position: grant.as_ref().map(|grant| position(grant.position)),
        granted_ms: grant.as_ref().map(|grant| ms_of(grant.epoch.get())),
        metadata: grant
            .map(|grant| grant.metadata.as_str().to_owned())
            .filter(|metadata| !metadata.is_empty()),
        delayed: state.delayed,
        waiting: u32::try_from(state.waiting).unwrap_or(u32::MAX),
        queue: state
            .queue
            .into_iter()
            .map(|wait| v1::QueuedWait {
                holder: wait.holder.to_string(),
                session: wait.session.to_string(),
            })
            .collect(),
    }
}
