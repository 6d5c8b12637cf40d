//! Barriers: a new holder raises a resource's fence before its first write.

use crate::id::{Epoch, Incarnation};
use crate::name::Scope;
use crate::reason::Reason;

/// A resource's fence that can be raised without a write.
///
/// An old holder can write to a resource until the new epoch reaches that resource. To stop it
/// sooner, raise every resource's fence right after the acquire. Barriers on several resources take
/// effect one at a time, not atomically.
pub trait Barrier: Send + Sync {
    /// The resource's name, for receipts and messages.
    fn resource(&self) -> &str;

    /// Raises the fence to the certificate's epoch, and blocks until that is durable. Idempotent
    /// for one grant.
    ///
    /// # Errors
    /// The certificate is invalid or below the fence, or the resource is unreachable.
    fn advance(&self, certificate: &str, now_ms: u64) -> Result<Receipt, BarrierError>;
}

/// A resource's confirmation that it no longer admits anything below this epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Receipt {
    /// The resource's name.
    pub resource: String,
    /// The fence's scope.
    pub scope: Scope,
    /// The fence's incarnation.
    pub incarnation: Incarnation,
    /// The fence's epoch.
    pub epoch: Epoch,
    /// False if the fence was already at this epoch.
    pub raised: bool,
}

/// Why a barrier failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BarrierError {
    /// The resource refused. A retry with the same certificate will be refused too.
    #[error("{resource} refused the barrier ({reason}): {message}; {}", reason.next_step())]
    Refused {
        /// The resource's name.
        resource: String,
        /// The stable reason.
        reason: Reason,
        /// A message for people.
        message: String,
    },
    /// The resource was unreachable, or its reply was lost. The fence may or may not be raised.
    #[error("{resource} did not confirm the barrier: {message}; try again")]
    Unavailable {
        /// The resource's name.
        resource: String,
        /// A message for people.
        message: String,
    },
}

impl BarrierError {
    /// Whether the same call can succeed later.
    #[must_use]
    pub fn retryable(&self) -> bool {
        match self {
            Self::Refused { .. } => false,
            Self::Unavailable { .. } => true,
        }
    }
}
