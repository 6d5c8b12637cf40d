//! A certificate claims a fence, and a resource stores that fence when it admits the certificate.

use crate::id::{Epoch, Incarnation, Position};
use crate::name::Holder;
use crate::session_id::GrantHash;

/// A resource's durable record of the highest (incarnation, epoch) that it has admitted in one
/// scope, and of that epoch's grant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fence {
    /// The cluster's incarnation. It is compared before the epoch.
    pub incarnation: Incarnation,
    /// The epoch.
    pub epoch: Epoch,
    /// The grant's position in the log.
    pub position: Position,
    /// The grant. `None` if a holderless certificate raised the fence.
    pub grant: Option<Grant>,
}

/// Identifies the grant that a certificate proves. It is the same in every certificate of that
/// grant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grant {
    /// The holder.
    pub holder: Holder,
    /// The hash of the session id and the request id.
    pub hash: GrantHash,
}
