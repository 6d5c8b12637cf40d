//! Transferring a grant to another session, and adopting one.
//!
//! Invariant: after a transfer is sent, the grant stays live only if the cluster is known to have
//! refused the transfer. After a time-out or a dropped future, the other session may hold the
//! scope.

use epoch_core::{Epoch, Scope, SessionHash};
use epoch_proto::v1;

use super::grant::{Grant, malformed_grant};
use super::handle::Session;
use crate::error::{Error, ErrorKind};
use crate::loss::GrantLoss;
use crate::session_state::grant::{GrantIdentity, GrantOptions};
use crate::wire;

impl Grant {
    /// Transfers the grant to the session with the [`Session::hash`] `to`, at the next epoch and
    /// ahead of the scope's queue. Stop all work under this grant first. Returns the new epoch; the
    /// other session takes the grant over with [`Session::adopt`].
    ///
    /// Unless the cluster refuses, the grant counts as lost in this process, even if the future is
    /// dropped.
    ///
    /// # Errors
    /// May be called again after an error. If the grant was lost in another way, this fails without
    /// a call.
    pub async fn transfer(&self, to: &SessionHash) -> Result<Epoch, Error> {
        self.check_not_lost_except(GrantLoss::Transferred)?;
        let request = v1::TransferRequest {
            scope: self.scope().as_str().to_owned(),
            epoch: self.epoch().get(),
            session_id: self.session().id().to_string(),
            to: to.to_string(),
        };
        let mut guard = TransferGuard {
            grant: self,
            refused: false,
        };
        let session = self.session();
        let key = self.shared().key();
        match session.until_lost(session.client().transfer(request)).await {
            Ok(answer) => {
                session
                    .shared()
                    .registry()
                    .end(&key, GrantLoss::Transferred);
                wire::epoch(answer.epoch).map_err(malformed_grant)
            }
            Err(error) => {
                session.shared().call_failed(&key, &error);
                guard.refused =
                    matches!(error.kind(), ErrorKind::Refused(_)) && !error.outcome_unknown();
                Err(error)
            }
        }
    }
}

/// Gives the grant up when dropped, unless the transfer is known to have been refused.
struct TransferGuard<'a> {
    grant: &'a Grant,
    refused: bool,
}

impl Drop for TransferGuard<'_> {
    fn drop(&mut self) {
        if !self.refused {
            let shared = self.grant.session().shared();
            let key = self.grant.shared().key();
            shared.registry().give_up(&key, GrantLoss::Transferred);
        }
    }
}

impl Session {
    /// Takes over a grant that was transferred to this session, or one that was
    /// [kept](Grant::keep). It gets a fresh certificate signed by one node;
    /// [`Grant::set_signatures`] changes that for later ones. `None` if the session does not hold
    /// the scope.
    ///
    /// # Errors
    /// `EPOCH_SUPERSEDED` if the session lost the scope meanwhile.
    pub async fn adopt(&self, scope: &Scope) -> Result<Option<Grant>, Error> {
        let holdings = self.grants().await?;
        let Some(held) = holdings.into_iter().find(|held| held.scope == *scope) else {
            return Ok(None);
        };
        let request = v1::CertifyRequest {
            scope: scope.as_str().to_owned(),
            epoch: held.epoch.get(),
            session_id: self.id().to_string(),
            ..v1::CertifyRequest::default()
        };
        let certified = self.until_lost(self.client().certify(request)).await?;
        let status = self.until_lost(self.client().status()).await?;
        self.check_not_lost()?;
        let id = GrantIdentity {
            scope: held.scope,
            epoch: held.epoch,
            incarnation: wire::parse(&status.incarnation).map_err(malformed_grant)?,
            position: held.position,
        };
        let grant = Grant::new(
            self.clone(),
            id,
            &GrantOptions::default(),
            certified.certificate,
        );
        Ok(Some(grant))
    }
}
