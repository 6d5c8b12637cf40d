//! What a client and its leases share: the connection to a cluster, and the keys that its
//! certificates are verified with.

use std::sync::{Arc, Mutex};

use epoch_core::{KeySet, Pin, Reason, SignedBundle, Trust, TrustError, Verifier, VerifyError};
use serde_json::json;
use tokio::runtime::Handle;

use crate::certificate::NativeCertificate;
use crate::error::ErrorDetail;
use crate::holder::HolderName;
use crate::runtime::Mailbox;
use crate::sync::lock;

#[derive(Debug)]
pub(crate) struct SharedNativeClient {
    pub(crate) client: epoch_client::Client,
    pub(crate) holder: HolderName,
    pub(crate) mailbox: Arc<Mailbox>,
    pub(crate) runtime: Handle,
    pub(crate) pin: Option<Pin>,
    /// The verifier, with the keys of the last chain that was fetched.
    pub(crate) verifier: Mutex<Option<Verifier>>,
}

/// Why the cluster's trust bundles are refused.
#[derive(Debug, thiserror::Error)]
enum ChainError {
    #[error("there are none")]
    Empty,
    #[error(transparent)]
    Untrusted(#[from] TrustError),
}

impl SharedNativeClient {
    pub(crate) fn verify(
        &self,
        token: &str,
        now_ms: u64,
    ) -> Result<NativeCertificate, ErrorDetail> {
        let verifier = lock(&self.verifier);
        let (message, needs_bundles, reason) = match verifier.as_ref() {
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

    pub(crate) async fn fetch_chain(&self) -> Result<String, ErrorDetail> {
        let (bundles, statements) = self.client.bundles(0).await?;
        let verifier = self.verifier_of(&bundles, &statements).map_err(|error| {
            let message = format!("the cluster's trust bundles are refused: {error}");
            ErrorDetail::refused(Reason::CertificateInvalid, message).with(
                "next_step",
                "check that the endpoints and the pin name one cluster",
            )
        })?;
        *lock(&self.verifier) = Some(verifier);
        let bundles: Vec<_> = bundles.iter().map(SignedBundle::to_text).collect();
        Ok(json!({"bundles": bundles, "statements": statements}).to_string())
    }

    /// Builds the verifier for a chain. Without a pin, the verifier trusts whichever keys the
    /// cluster has served. Any audience is accepted, because a SQLite file has no name to compare
    /// it with.
    fn verifier_of(
        &self,
        chain: &[SignedBundle],
        statements: &[String],
    ) -> Result<Verifier, ChainError> {
        let newest = chain.last().ok_or(ChainError::Empty)?.bundle();
        let terms = newest.terms();
        let own_pin = || Pin {
            cluster: terms.cluster,
            root: terms.root.clone(),
        };
        let mut trust = Trust::new(self.pin.clone().unwrap_or_else(own_pin));
        let now_ms = epoch_clock::unix_ms();
        for statement in statements {
            // Skip a statement that is refused. A statement that has expired, or that concerns only
            // the cluster, does not affect which certificates are valid.
            drop(trust.adopt_statement(statement, now_ms));
        }
        // If a statement of the root key is in force, use a pinned verifier even without a pin.
        // Only a pinned verifier applies the statement, and stops doing so when the statement
        // expires.
        let verifier = if self.pin.is_some() || trust.max_future_ms(now_ms).is_some() {
            trust.adopt(chain)?;
            Verifier::pinned(trust)
        } else {
            let keys = newest.keys().iter().map(|key| key.key.clone());
            Verifier::new(terms.cluster, keys.collect::<KeySet>())
        };
        Ok(verifier.with_any_audience())
    }
}
