//! A session's grants and waits, as the cluster lists them.

use epoch_core::{Epoch, Position, RequestId, Scope};

/// A grant of a session, as the cluster lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Holding {
    /// The scope.
    pub scope: Scope,
    /// The grant's epoch.
    pub epoch: Epoch,
    /// The request id of the grant's acquire; `None` if the grant was transferred to the session.
    pub request_id: Option<RequestId>,
    /// The grant's position in the log.
    pub position: Position,
    /// The text that others see with the grant.
    pub metadata: String,
}

/// A wait of a session in a scope's queue, as the cluster lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Waiting {
    /// The scope. If the wait is for a set, this is the set's first scope in byte order.
    pub scope: Scope,
    /// The request id of the waiting acquire.
    pub request_id: RequestId,
    /// How many earlier waits want the same scope, or the same set.
    pub ahead: u32,
}
