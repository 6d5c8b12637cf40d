//! A set of scopes on the wire.

use epoch_core::{ScopeSet, ScopeSetError};

use crate::v1;

impl From<&ScopeSet> for v1::ScopeSet {
    fn from(set: &ScopeSet) -> Self {
        Self {
            prefix: set.prefix().to_owned(),
            names: set.names().map(str::to_owned).collect(),
        }
    }
}

impl TryFrom<&v1::ScopeSet> for ScopeSet {
    type Error = ScopeSetError;

    fn try_from(set: &v1::ScopeSet) -> Result<Self, ScopeSetError> {
        Self::from_parts(&set.prefix, &set.names)
    }
}
