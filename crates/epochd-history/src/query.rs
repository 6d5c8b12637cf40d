//! Which grants a reader asks for.

use std::ops::RangeInclusive;

use crate::{EndedGrant, LoggedGrant, start_ms};

/// The scopes of a query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Scopes {
    /// This one.
    One(String),
    /// Those that begin with these bytes.
    Prefix(String),
}

impl Scopes {
    /// Whether this scope is among them.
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
    /// Their scopes.
    pub scopes: Scopes,
    /// Their holder.
    pub holder: Option<String>,
    /// Their epoch.
    pub epoch: Option<u64>,
    /// They were held at some time in this period, in milliseconds since 1970. If it is one instant,
    /// a grant that ended just then does not count, so a scope has at most one.
    pub period_ms: RangeInclusive<u64>,
}

impl Query {
    /// Whether it selects a grant that has ended.
    #[must_use]
    pub fn selects(&self, ended: &EndedGrant<'_>) -> bool {
        let since_ms = *self.period_ms.start();
        let until_ms = *self.period_ms.end();
        (ended.time_ms > since_ms || (ended.time_ms == since_ms && since_ms < until_ms))
            && self.selects_held(&ended.grant, ended.time_ms)
    }

    /// Whether it selects a grant that is still held at `now_ms`.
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
