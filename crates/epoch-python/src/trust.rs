//! The trust bundles that a client has adopted, and the verifier of the guards in its process.
//!
//! Invariant: the adopted chain only moves forward. Otherwise a node that lags, or an impostor with
//! a replaced root key, could bring a retired key back.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use epoch_client::TrustChain;
use epoch_core::{
    KeySet, Pin, Pins, Reason, SignedBundle, Trust, TrustError, Verifier, VerifyError,
};
use serde_json::json;

use crate::certificate::NativeCertificate;
use crate::error::ErrorDetail;

#[derive(Debug, Default)]
pub(crate) struct ClientTrust {
    /// The trust under the application's pins. Without pins, the cluster's word is taken.
    pinned: Option<Trust>,
    /// The adopted chain, oldest bundle first.
    bundles: Vec<SignedBundle>,
    statements: Vec<String>,
    mark: Option<u64>,
    verifier: Option<Verifier>,
    /// The last chain that `follow` has tried to adopt.
    followed: Arc<TrustChain>,
}

impl ClientTrust {
    pub(crate) fn new(pins: Option<Pins>) -> Self {
        Self {
            pinned: pins.map(Trust::new),
            ..Self::default()
        }
    }

    /// A number that changes whenever the adopted chain does. `None` until there is a chain.
    pub(crate) fn mark(&self) -> Option<u64> {
        self.mark
    }

    /// Returns the adopted chain as `epochctl key bundle` prints it, with at most its `limit`
    /// newest bundles.
    pub(crate) fn document(&self, limit: Option<usize>) -> String {
        let skipped = limit.map_or(0, |limit| self.bundles.len().saturating_sub(limit));
        let bundles = self.bundles.iter().skip(skipped);
        let bundles: Vec<_> = bundles.map(SignedBundle::to_text).collect();
        json!({"bundles": bundles, "statements": self.statements}).to_string()
    }

    /// Adopts the client's cached chain. Each chain is tried, and so refused, only once.
    pub(crate) fn follow(&mut self, chain: &Arc<TrustChain>) -> Result<(), TrustError> {
        if Arc::ptr_eq(chain, &self.followed) || chain.bundles.is_empty() {
            return Ok(());
        }
        self.followed = Arc::clone(chain);
        self.adopt(&chain.bundles, &chain.statements)
    }

    /// Adopts a chain, unless it precedes the adopted one. After an error, nothing has changed.
    pub(crate) fn adopt(
        &mut self,
        chain: &[SignedBundle],
        statements: &[String],
    ) -> Result<(), TrustError> {
        let newest = chain.last().ok_or(TrustError::EmptyChain)?.bundle();
        let adopted = self.bundles.last().map(SignedBundle::bundle);
        // With pins, `Trust` decides which is later. A holder of a replaced root key can sign any
        // rank, and that must not shut out the chain of a later pin.
        if self.pinned.is_none() && adopted.is_some_and(|adopted| newest.rank() < adopted.rank()) {
            return Ok(());
        }
        let verifier = match &mut self.pinned {
            Some(trust) => {
                match trust.adopt(chain) {
                    Err(TrustError::Rollback { .. }) => return Ok(()),
                    adopted => adopted?,
                };
                adopt_statements(trust, statements);
                Verifier::pinned(trust.clone())
            }
            None => unpinned_verifier(chain, statements)?,
        };
        // Accept any audience, because a SQLite file has no name to compare it with.
        self.verifier = Some(verifier.with_any_audience());
        self.bundles = chain.to_vec();
        self.statements = statements.to_vec();
        let mut hasher = DefaultHasher::new();
        self.document(Some(1)).hash(&mut hasher);
        self.mark = Some(hasher.finish());
        Ok(())
    }

    pub(crate) fn verify(
        &self,
        token: &str,
        now_ms: u64,
    ) -> Result<NativeCertificate, ErrorDetail> {
        let (message, needs_bundles, reason) = match &self.verifier {
            None => (
                "no key is known".to_owned(),
                true,
                Reason::CertificateInvalid,
            ),
            Some(verifier) => match verifier.verify(token, now_ms) {
                Ok(certificate) => return Ok(NativeCertificate(certificate)),
                Err(error) => {
                    // A fresh chain may also help if the epoch is too far ahead, because the chain
                    // can include a root key's statement that allows such an epoch.
                    let is_too_far = matches!(error, VerifyError::EpochTooFar { .. });
                    (
                        error.to_string(),
                        error.needs_newer_keys() || is_too_far,
                        error.reason(),
                    )
                }
            },
        };
        let message = format!("the certificate does not verify: {message}");
        Err(ErrorDetail::refused(reason, message).with("needs_bundles", needs_bundles))
    }
}

/// Builds a verifier that trusts whichever keys the cluster has served.
fn unpinned_verifier(
    chain: &[SignedBundle],
    statements: &[String],
) -> Result<Verifier, TrustError> {
    let newest = chain.last().ok_or(TrustError::EmptyChain)?.bundle();
    let terms = newest.terms();
    let mut trust = Trust::new(Pin {
        cluster: terms.cluster,
        root: terms.root.clone(),
    });
    adopt_statements(&mut trust, statements);
    // Only a pinned verifier applies a statement of the root key, and stops when that expires.
    if trust.max_future_ms(epoch_os::clock::unix_ms()).is_some() {
        trust.adopt(chain)?;
        return Ok(Verifier::pinned(trust));
    }
    let keys = newest.keys().iter().map(|key| key.key.clone());
    Ok(Verifier::new(terms.cluster, keys.collect::<KeySet>()))
}

fn adopt_statements(trust: &mut Trust, statements: &[String]) {
    for statement in statements {
        // Skip a statement that is refused. A statement that has expired, or that concerns only the
        // cluster, does not affect which certificates are valid.
        drop(trust.adopt_statement(statement, epoch_os::clock::unix_ms()));
    }
}
