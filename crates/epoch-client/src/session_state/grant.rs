//! A grant's state: its identity, its newest certificate, and whether it is lost.
//!
//! Invariant: a loss is final. The loss of a session is signalled to all its grants, because each
//! grant's cancellation token is a child of the session's token. Otherwise work that watches only
//! its grant would go on after the lease has ended.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use epoch_core::{Epoch, GrantHandle, Incarnation, Position, Scope, SessionId};
use epoch_proto::v1;
use tokio_util::sync::CancellationToken;

use super::certificate::{CertificateLifetime, CurrentCertificate};
use crate::loss::GrantLoss;
use crate::sync::lock;

/// Names a grant in its session.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GrantKey {
    pub(crate) scope: Scope,
    pub(crate) epoch: Epoch,
}

/// What the cluster assigned to a grant.
#[derive(Debug)]
pub(crate) struct GrantIdentity {
    pub(crate) scope: Scope,
    pub(crate) epoch: Epoch,
    pub(crate) incarnation: Incarnation,
    pub(crate) position: Position,
}

impl GrantIdentity {
    pub(crate) fn key(&self) -> GrantKey {
        GrantKey {
            scope: self.scope.clone(),
            epoch: self.epoch,
        }
    }
}

/// The options of an acquire that apply to each of its grants.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct GrantOptions {
    pub(crate) audience: Vec<String>,
    pub(crate) lock_delay_ms: Option<u64>,
    pub(crate) metadata: String,
    /// How many nodes sign the certificate; 0 means one.
    pub(crate) signatures: u32,
}

/// A grant's state, shared by its handle and the session's background work.
#[derive(Debug)]
pub(crate) struct SharedGrant {
    pub(crate) id: GrantIdentity,
    audience: Vec<String>,
    /// How many nodes sign the next certificate; 0 means one.
    signatures: AtomicU32,
    certificate: Mutex<CurrentCertificate>,
    pub(crate) lost: CancellationToken,
    loss: OnceLock<GrantLoss>,
    pub(crate) write_turn: WriteTurn,
}

/// The shared state that makes the record writes of one grant run one at a time.
#[derive(Debug, Default)]
pub(crate) struct WriteTurn {
    /// The request id of the last write. A write holds this lock until it is answered, so the
    /// writes take effect in the order of their calls, and none overtakes another's retry.
    pub(crate) last_id: tokio::sync::Mutex<u64>,
    pub(crate) answered_at: Mutex<Option<tokio::time::Instant>>,
}

impl SharedGrant {
    pub(crate) fn new(
        id: GrantIdentity,
        options: &GrantOptions,
        certificate: CurrentCertificate,
        session_lost: &CancellationToken,
    ) -> Self {
        Self {
            id,
            audience: options.audience.clone(),
            signatures: AtomicU32::new(options.signatures),
            certificate: Mutex::new(certificate),
            lost: session_lost.child_token(),
            loss: OnceLock::new(),
            write_turn: WriteTurn::default(),
        }
    }

    pub(crate) fn key(&self) -> GrantKey {
        self.id.key()
    }

    pub(crate) fn epoch(&self) -> Epoch {
        self.id.epoch
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.lost.is_cancelled()
    }

    /// Returns why the grant itself was lost. Returns `None` if the grant is not lost, or is lost
    /// only because its session is lost.
    pub(crate) fn own_loss(&self) -> Option<GrantLoss> {
        self.loss.get().copied()
    }

    /// Marks the grant as lost, permanently. The first cause is kept.
    pub(crate) fn lose(&self, loss: GrantLoss) {
        if self.loss.set(loss).is_ok() {
            tracing::debug!(
                target: "epoch_client::session::grant",
                scope = %self.id.scope, epoch = %self.id.epoch, %loss, "grant lost"
            );
        }
        self.lost.cancel();
    }

    pub(crate) fn token(&self) -> Arc<str> {
        Arc::clone(&lock(&self.certificate).token)
    }

    /// Returns the lifetime of the current certificate, or `None` if the certificate cannot be
    /// read.
    pub(crate) fn certificate_lifetime(&self) -> Option<CertificateLifetime> {
        let certificate = lock(&self.certificate).clone();
        CertificateLifetime::of(&certificate.token, certificate.requested_ms)
    }

    /// Keeps whichever certificate was requested later.
    pub(crate) fn update_certificate(&self, fresh: CurrentCertificate) {
        let mut certificate = lock(&self.certificate);
        if certificate.requested_ms <= fresh.requested_ms {
            *certificate = fresh;
        }
    }

    pub(crate) fn set_signatures(&self, nodes: u32) {
        self.signatures.store(nodes, Ordering::Relaxed);
    }

    pub(crate) fn handle(&self, session_id: SessionId) -> GrantHandle {
        GrantHandle::new(
            session_id,
            self.id.scope.clone(),
            self.id.epoch,
            self.audience.clone(),
            self.signatures.load(Ordering::Relaxed),
        )
    }

    pub(crate) fn certify_request(&self, session_id: String) -> v1::CertifyRequest {
        v1::CertifyRequest {
            scope: self.id.scope.as_str().to_owned(),
            epoch: self.id.epoch.get(),
            session_id,
            audience: self.audience.clone(),
            signatures: self.signatures.load(Ordering::Relaxed),
        }
    }
}
