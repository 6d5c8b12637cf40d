//! A session that obtains the certificates which the drill shows to the resource.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context as _, Result};
use epoch_client::{Client, v1};
use epoch_core::{Epoch, Reason, Scope};
use epoch_proto::duration;
use tokio_util::task::AbortOnDropHandle;

use super::checked::{Checked, Miss};
use crate::access::Access;
use crate::caller::HeldGrant;
use crate::launcher::wait;
use crate::settings::UserResource;

pub(super) struct Holder {
    pub(super) client: Client,
    /// What all of the session's acquires have in common.
    request: v1::AcquireRequest,
    request_id: Cell<u64>,
    renewal: AbortOnDropHandle<()>,
}

async fn renew(client: Client, session_id: String, ttl: Duration) {
    let request = v1::KeepAliveRequest {
        session_id,
        ..v1::KeepAliveRequest::default()
    };
    loop {
        tokio::time::sleep(ttl / 6).await;
        // If the session is lost, its next acquire reports that.
        drop(client.keepalive(request.clone()).await);
    }
}

impl Holder {
    pub(super) async fn open(
        access: &Access,
        resource: &UserResource,
        name: &str,
        ttl: Duration,
    ) -> Result<Self> {
        let client = access.client(0)?;
        let request = v1::OpenRequest {
            holder: name.to_owned(),
            ttl: Some(duration::from_ms(duration::ceil_ms(ttl))),
            ..v1::OpenRequest::default()
        };
        let session_id = client.open(request).await?.session_id;
        let renewal = tokio::spawn(renew(client.clone(), session_id.clone(), ttl));
        Ok(Self {
            client,
            request: v1::AcquireRequest {
                session_id,
                audience: resource.audience.iter().cloned().collect(),
                signatures: resource.signatures,
                reissue: true,
                wait: Some(duration::from_ms(duration::ceil_ms(wait::BOUND))),
                ..v1::AcquireRequest::default()
            },
            request_id: Cell::new(0),
            renewal: AbortOnDropHandle::new(renewal),
        })
    }

    /// Returns a new grant of `scope`, with a higher epoch than all earlier ones. If another
    /// session holds the scope, this waits for it.
    pub(super) async fn acquire(&self, scope: &Scope) -> Result<HeldGrant> {
        self.acquire_for(scope, self.request.audience.clone()).await
    }

    /// Like [`acquire`](Self::acquire), with another audience than the resource's.
    pub(super) async fn acquire_for(
        &self,
        scope: &Scope,
        audience: Vec<String>,
    ) -> Result<HeldGrant> {
        self.request_id.update(|id| id + 1);
        let request = v1::AcquireRequest {
            scope: scope.to_string(),
            request_id: self.request_id.get(),
            audience,
            ..self.request.clone()
        };
        let granted = self.client.acquire(request).await;
        let grant = granted.with_context(|| format!("the cluster did not grant {scope}"))?;
        Ok(HeldGrant {
            scope: scope.clone(),
            epoch: Epoch::new(grant.epoch)?,
            incarnation: grant.incarnation.parse()?,
            certificate: grant.certificate,
        })
    }

    /// Returns `grant` with another certificate.
    pub(super) async fn certify(&self, grant: &HeldGrant) -> Result<HeldGrant> {
        let request = v1::CertifyRequest {
            scope: grant.scope.to_string(),
            epoch: grant.epoch.get(),
            session_id: self.request.session_id.clone(),
            audience: self.request.audience.clone(),
            signatures: self.request.signatures,
        };
        Ok(HeldGrant {
            certificate: self.client.certify(request).await?.certificate,
            ..grant.clone()
        })
    }

    pub(super) async fn release(&self, grant: &HeldGrant) -> Result<()> {
        let request = v1::ReleaseRequest {
            scope: grant.scope.to_string(),
            epoch: grant.epoch.get(),
            session_id: self.request.session_id.clone(),
        };
        self.client.release(request).await?;
        Ok(())
    }

    /// Revokes the scope of `grant`, and returns the epoch and the certificate without a holder.
    pub(super) async fn revoke(&self, grant: &HeldGrant) -> Checked<HeldGrant> {
        let scope = &grant.scope;
        if !self.request.audience.is_empty() {
            let why = "that certificate names no audience, so your resource must always refuse it";
            return Err(Miss::Skipped(why.to_owned()));
        }
        let request = v1::RevokeRequest {
            scope: scope.to_string(),
            epoch: Some(grant.epoch.get()),
            signatures: self.request.signatures,
        };
        let revoked = match self.client.revoke(request).await {
            Err(error) if error.reason() == Some(Reason::PermissionDenied) => {
                return Err(Miss::Untested(format!("you may not revoke {scope}")));
            }
            revoked => revoked.with_context(|| format!("the cluster did not revoke {scope}"))?,
        };
        Ok(HeldGrant {
            epoch: Epoch::new(revoked.epoch).context("a revoke's epoch")?,
            certificate: revoked.certificate,
            ..grant.clone()
        })
    }

    /// Stops the renewals, so that the session expires.
    pub(super) fn pause(&self) {
        self.renewal.abort();
    }

    /// Closes the session. If that fails, the session expires.
    pub(super) async fn close(self) {
        let session_id = self.request.session_id;
        drop(self.client.close(v1::CloseRequest { session_id }).await);
    }
}
