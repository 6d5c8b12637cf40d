//! A resource's trust: the newest bundle that chains back to its pinned root.
//!
//! Invariant: the trusted bundle is only ever replaced by a newer one, which the root key or a
//! majority of its predecessor's nodes has signed. So the chain may come from anyone. Otherwise
//! whoever serves it could add a key, or bring a retired one back.

mod stored;

pub use self::stored::{StoredTrustError, TRUST_BYTES_MAX};
use crate::bundle::Bundle;
use crate::pin::Pin;
use crate::signed_bundle::SignedBundle;
use crate::statement::{Statement, StatementError, StatementKind};
use crate::trust_error::TrustError;

/// A pin, the newest bundle adopted under it, and the operator's statement for guards, if any.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trust {
    pin: Pin,
    bundle: Option<SignedBundle>,
    statement: Option<SignedStatement>,
}

/// A verified statement, with its text to be stored.
#[derive(Debug, Clone, PartialEq, Eq)]
struct SignedStatement {
    text: String,
    statement: Statement,
}

impl SignedStatement {
    /// The key that orders statements. The later statement wins. Within one second the higher `jti`
    /// wins, so that all guards choose the same one.
    fn order(&self) -> (u64, &str) {
        let validity = self.statement.validity();
        (validity.issued_at_s, &validity.jti)
    }
}

impl Trust {
    /// Trust that has seen no bundle yet.
    #[must_use]
    pub fn new(pin: Pin) -> Self {
        Self {
            pin,
            bundle: None,
            statement: None,
        }
    }

    /// The trust anchor.
    #[must_use]
    pub fn pin(&self) -> &Pin {
        &self.pin
    }

    /// The newest bundle adopted.
    #[must_use]
    pub fn bundle(&self) -> Option<&Bundle> {
        self.bundle.as_ref().map(SignedBundle::bundle)
    }

    /// Returns how far in the future an epoch may be, in milliseconds, according to the operator's
    /// statement at `now_ms`. `None` if there is no valid statement.
    #[must_use]
    pub fn max_future_ms(&self, now_ms: u64) -> Option<u64> {
        let statement = &self.statement.as_ref()?.statement;
        match statement.kind() {
            StatementKind::MaxFuture { seconds } if statement.holds_at(now_ms) => {
                Some(seconds.saturating_mul(1_000))
            }
            StatementKind::MaxFuture { .. } | StatementKind::Clock => None,
        }
    }

    /// Verifies a chain, oldest bundle first, and adopts its newest bundle. Skips bundles that are
    /// not newer than the current one. Returns whether it adopted a bundle. After an error, nothing
    /// has changed.
    ///
    /// # Errors
    /// The chain is empty or has an invalid link. [`TrustError::Rollback`] if its newest bundle is
    /// older than the current one. [`TrustError::Fork`] if it has a different bundle of the current
    /// rank.
    pub fn adopt(&mut self, chain: &[SignedBundle]) -> Result<bool, TrustError> {
        let newest = chain.last().ok_or(TrustError::EmptyChain)?.bundle();
        if let Some(current) = self.bundle() {
            let offered = newest.rank();
            let current = current.rank();
            if offered < current {
                return Err(TrustError::Rollback { offered, current });
            }
        }
        let mut last: Option<&SignedBundle> = self.bundle.as_ref();
        let mut adopted = false;
        for signed in chain {
            self.check_cluster(signed.bundle())?;
            match last.map(SignedBundle::bundle) {
                None => signed.check_first(&self.pin.root)?,
                Some(last) if !adopted && signed.bundle().rank() <= last.rank() => {
                    let rank = last.rank();
                    if signed.bundle().rank() == rank && signed.bundle() != last {
                        // Verify the signatures first, so that a made-up text cannot be reported as
                        // a fork.
                        signed.check_known(&self.pin.root)?;
                        return Err(TrustError::Fork { rank });
                    }
                    continue;
                }
                Some(last) => signed.check_successor(last, &self.pin.root)?,
            }
            last = Some(signed);
            adopted = true;
        }
        if adopted {
            self.bundle = last.cloned();
        }
        Ok(adopted)
    }

    fn check_cluster(&self, bundle: &Bundle) -> Result<(), TrustError> {
        let found = bundle.terms().cluster;
        let expected = self.pin.cluster;
        if found == expected {
            return Ok(());
        }
        Err(TrustError::OtherCluster { found, expected })
    }

    /// Adopts an operator's statement for guards, unless a later one is adopted already. Returns
    /// whether it was adopted.
    ///
    /// # Errors
    /// The statement does not verify at `now_ms`, or is not for guards.
    pub fn adopt_statement(&mut self, text: &str, now_ms: u64) -> Result<bool, StatementError> {
        let statement = Statement::verify(text, &self.pin, now_ms)?;
        if statement.kind() == StatementKind::Clock {
            return Err(StatementError::ForTheCluster);
        }
        let text = text.to_owned();
        let new = SignedStatement { text, statement };
        let newer = |old: &SignedStatement| new.order() > old.order();
        if !self.statement.as_ref().is_none_or(newer) {
            return Ok(false);
        }
        self.statement = Some(new);
        Ok(true)
    }
}

#[cfg(test)]
mod tests;
