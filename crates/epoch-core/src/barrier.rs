//! The receipt of a barrier, by which a new holder raises a resource's fence without a write.
//!
//! An old holder can write to a resource until the new epoch reaches that resource. To stop it
//! sooner, raise every resource's fence right after the acquire. Barriers on several resources take
//! effect one at a time, not atomically.

use crate::id::{Epoch, Incarnation};
use crate::name::Scope;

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
