//! A resource's trust: the newest bundle that chains back to its pinned root.
//!
//! Invariant: the trusted bundle is only ever replaced by a newer one, which the root key or a
//! majority of its predecessor's nodes has signed. So the chain may come from anyone. Otherwise
//! whoever serves it could add a key, or bring a retired one back.
//!
//! Invariant: with several pins, a bundle under a later pin replaces any bundle under an earlier
//! one, and the earlier pins are then forgotten. Ranks are not compared across pins, because the
//! thief of an old root key could have signed any rank.

mod stored;

pub use self::stored::{StoredTrustError, TRUST_BYTES_MAX};
use crate::bundle::Bundle;
use crate::pin::Pin;
use crate::pins::Pins;
use crate::signed_bundle::SignedBundle;
use crate::statement::{Statement, StatementError, StatementKind};
use crate::trust_error::TrustError;

/// The pins, the newest bundle adopted under the first of them, and the operator's statement for
/// guards, if any.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trust {
    pins: Pins,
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
    /// Trust that has seen no bundle yet. It takes one [`Pin`], or [`Pins`] for a resource that must
    /// follow a replacement of the root key.
    #[must_use]
    pub fn new(pins: impl Into<Pins>) -> Self {
        Self {
            pins: pins.into(),
            bundle: None,
            statement: None,
        }
    }

    /// The trust anchor in use.
    #[must_use]
    pub fn pin(&self) -> &Pin {
        self.pins.first()
    }

    /// The pin in use, and the pins that may follow it.
    #[must_use]
    pub fn pins(&self) -> &Pins {
        &self.pins
    }

    /// Continues under other pins. If they include the pin in use, the bundle and the statement
    /// stay, and the pins before it are ignored. Otherwise trust starts anew.
    #[must_use]
    pub fn repinned(self, pins: Pins) -> Self {
        match pins.starting_at(&self.pin().root) {
            Some(pins) if pins.first() == self.pin() => Self { pins, ..self },
            Some(_) | None => Self::new(pins),
        }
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
    /// A chain under a later pin must be given from its first bundle. That pin is then in use, and
    /// the earlier pins and their statement are dropped.
    ///
    /// # Errors
    /// The chain is empty or has an invalid link. [`TrustError::Rollback`] if its newest bundle is
    /// earlier than the current one. [`TrustError::Fork`] if it has a different bundle of the current
    /// rank.
    pub fn adopt(&mut self, chain: &[SignedBundle]) -> Result<bool, TrustError> {
        let newest = chain.last().ok_or(TrustError::EmptyChain)?.bundle();
        if let Some(pins) = self.pins.starting_at(&newest.terms().root)
            && pins != self.pins
        {
            let mut next = Self::new(pins);
            next.adopt(chain)?;
            *self = next;
            return Ok(true);
        }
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
                None => signed.check_first(&self.pin().root)?,
                Some(last) if !adopted && signed.bundle().rank() <= last.rank() => {
                    let rank = last.rank();
                    if signed.bundle().rank() == rank && signed.bundle() != last {
                        // Verify the signatures first, so that a made-up text cannot be reported as
                        // a fork.
                        signed.check_known(&self.pin().root)?;
                        return Err(TrustError::Fork { rank });
                    }
                    continue;
                }
                Some(last) => signed.check_successor(last, &self.pin().root)?,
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
        let expected = self.pins.cluster();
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
        let statement = Statement::verify(text, self.pin(), now_ms)?;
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
