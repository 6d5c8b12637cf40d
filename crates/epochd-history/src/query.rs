//! Which grants a reader asks for.

use std::ops::RangeInclusive;

use crate::{EndedGrant, LoggedGrant, start_ms};

/// The scopes of a query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Scopes {
    /// Exactly this scope.
    One(String),
    /// All scopes that begin with these bytes.
    Prefix(String),
}

impl Scopes {
    /// Whether `scope` is one of these scopes.
    #[must_use]
    pub fn contain(&self, scope: &str) -> bool {
        match self {
            Self::One(one) => scope == one,
            Self::Prefix(prefix) => scope.starts_with(prefix),
        }
    }
}

/// Selects the grants that meet all its conditions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Query {
    /// The scopes to search.
    pub scopes: Scopes,
    /// Only grants of this holder, if given.
    pub holder: Option<String>,
    /// Only grants with this epoch, if given.
    pub epoch: Option<u64>,
    /// Only grants that were held at some time in this period, in milliseconds since 1970. If the
    /// period is a single instant, a grant that ended at that instant does not count, so each scope
    /// has at most one match.
    pub period_ms: RangeInclusive<u64>,
}

impl Query {
    /// Whether the query selects a grant that has ended.
    #[must_use]
    pub fn selects(&self, ended: &EndedGrant<'_>) -> bool {
        let since_ms = *self.period_ms.start();
        let until_ms = *self.period_ms.end();
        (ended.time_ms > since_ms || (ended.time_ms == since_ms && since_ms < until_ms))
            && self.selects_held(&ended.grant, ended.time_ms)
    }

    /// Whether the query selects a grant that is still held at `now_ms`.
    #[must_use]
    pub fn selects_held(&self, grant: &LoggedGrant<'_>, now_ms: u64) -> bool {
        self.scopes.contain(&grant.scope)
            && self
                .holder
                .as_ref()
                .is_none_or(|holder| grant.holder == *holder)
            && self.epoch.is_none_or(|epoch| grant.epoch == epoch)
            && start_ms(grant.epoch, now_ms) <= *self.period_ms.end()
    }
}
