//! A certificate whose signatures and claims have been verified.

use crate::claims::Claims;
use crate::fence::{Fence, Grant};
use crate::id::{Epoch, Incarnation};
use crate::keys::KeyId;
use crate::name::Scope;

/// A verified certificate. Only [`Verifier::verify`](crate::Verifier::verify) creates one, so no
/// decision can rest on unsigned claims.
#[derive(Debug, Clone, PartialEq)]
pub struct Certificate {
    claims: Claims,
    key: KeyId,
    cosigners: Vec<KeyId>,
}

impl Certificate {
    pub(crate) fn verified(claims: Claims, key: KeyId, cosigners: Vec<KeyId>) -> Self {
        Self {
            claims,
            key,
            cosigners,
        }
    }

    /// The claims.
    #[must_use]
    pub fn claims(&self) -> &Claims {
        &self.claims
    }

    /// The key of the first signature.
    #[must_use]
    pub fn key(&self) -> KeyId {
        self.key
    }

    /// The keys of all signatures, in order.
    pub fn signers(&self) -> impl Iterator<Item = KeyId> {
        std::iter::once(self.key).chain(self.cosigners.iter().copied())
    }

    /// The granted scope. A resource must compare it with the resource's own scope, and must never
    /// take that scope from the certificate.
    #[must_use]
    pub fn scope(&self) -> &Scope {
        self.claims.scope()
    }

    /// The fence that a resource stores when it admits this certificate.
    #[must_use]
    pub fn fence(&self) -> &Fence {
        self.claims.fence()
    }

    /// The epoch granted.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.claims.epoch()
    }

    /// The incarnation in which the scope was granted.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.claims.incarnation()
    }

    /// The holder and the grant's hash. `None` in a holderless certificate, which is valid only for
    /// barriers.
    #[must_use]
    pub fn grant(&self) -> Option<&Grant> {
        self.claims.grant()
    }
}
