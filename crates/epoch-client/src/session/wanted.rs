//! What an acquire of one scope asks for: a given scope, or any one of a set.

use std::fmt;

use epoch_core::{Scope, ScopeSet};
use epoch_proto::v1;

use super::grant::malformed_grant;
use crate::error::Error;
use crate::wire::{self, WireError};

/// What an [`Acquire`](crate::Acquire) can wait for: a [`Scope`], or any one of a [`ScopeSet`].
/// Other crates cannot implement it.
pub trait Waitable: Clone + Send + Sync + 'static {
    #[doc(hidden)]
    fn wanted(self) -> Wanted;
}

impl Waitable for Scope {
    fn wanted(self) -> Wanted {
        Wanted::Scope(self)
    }
}

impl Waitable for ScopeSet {
    fn wanted(self) -> Wanted {
        Wanted::AnyOf(self)
    }
}

/// The crate does not export this type, which seals [`Waitable`].
#[derive(Debug, Clone)]
pub enum Wanted {
    Scope(Scope),
    AnyOf(ScopeSet),
}

impl Wanted {
    /// The fields `scope` and `any_of` of a request.
    pub(super) fn to_wire(&self) -> (String, Option<v1::ScopeSet>) {
        match self {
            Self::Scope(scope) => (scope.as_str().to_owned(), None),
            Self::AnyOf(set) => (String::new(), Some(set.into())),
        }
    }

    /// The scope that `granted` must be a grant of.
    pub(super) fn scope_of(&self, granted: &v1::Grant) -> Result<Scope, Error> {
        match self {
            Self::Scope(scope) => Ok(scope.clone()),
            Self::AnyOf(set) => {
                let scope = wire::parse(&granted.scope).ok();
                let member = scope.filter(|scope| set.contains(scope));
                member.ok_or_else(|| malformed_grant(WireError::OtherGrant))
            }
        }
    }
}

impl fmt::Display for Wanted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Scope(scope) => write!(f, "{scope}"),
            Self::AnyOf(set) => write!(f, "any of {set}"),
        }
    }
}
